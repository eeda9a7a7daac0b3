"""The `tallystick fraud` commands."""
