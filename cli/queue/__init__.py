"""The `tallystick queue` commands."""
