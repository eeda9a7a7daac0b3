"""The `tallystick payees` commands."""
