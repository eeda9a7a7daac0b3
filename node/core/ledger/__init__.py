"""One node's ledger: the certified state, the executed but non-final blocks above it, and their
database rows.
"""
