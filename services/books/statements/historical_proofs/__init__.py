"""Generates account proofs for past heights by replaying the stored blocks."""
