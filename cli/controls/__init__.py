"""The `tallystick controls` commands."""
