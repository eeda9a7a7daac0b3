"""Creates each set of ledger-derived tables (a generation), with its genesis rows and views."""
