"""The `tallystick books` commands."""
