"""The `tallystick hits` commands."""
