"""`tallystick ledger prune`: moves old blocks into an archive, and back into the ledger."""
