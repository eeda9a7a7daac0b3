"""Example data for the published test vectors, which `scripts/formats.py` and
`scripts/receipt_vectors.py` write.
"""
