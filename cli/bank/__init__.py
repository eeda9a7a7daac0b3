"""The `tallystick bank` commands."""
