"""The `tallystick request`, `refund` and `account badge` commands."""
