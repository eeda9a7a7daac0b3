"""The `tallystick receipt` commands."""
