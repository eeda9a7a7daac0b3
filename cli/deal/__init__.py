"""The `tallystick deal` commands."""
