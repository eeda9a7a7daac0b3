"""Derives the ledger tables from certified blocks, also in a rebuild."""
