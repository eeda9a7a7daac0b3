"""The `tallystick network edge` commands."""
