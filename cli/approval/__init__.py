"""The `tallystick approval` commands."""
