"""The `tallystick members` commands."""
