"""Merkle trees, quorum certificates, receipts and other proofs, with an offline verifier."""
