"""`tallystick ledger repair`: rebuilds a damaged ledger from certified blocks."""
