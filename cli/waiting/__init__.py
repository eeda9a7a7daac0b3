"""The `tallystick waiting` commands."""
