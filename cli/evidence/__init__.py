"""The `tallystick evidence` commands."""
