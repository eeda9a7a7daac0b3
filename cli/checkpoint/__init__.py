"""The `tallystick checkpoint` commands."""
