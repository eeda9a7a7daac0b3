"""Stores certified blocks and derives the ledger tables from them, also in a rebuild."""
