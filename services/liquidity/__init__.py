"""Simulates a day of payments offline on the real ledger code, with and without netting."""
