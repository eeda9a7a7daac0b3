"""The `tallystick sandbox` commands."""
