"""The `tallystick iso` commands."""
