"""The `tallystick ledger` commands."""
