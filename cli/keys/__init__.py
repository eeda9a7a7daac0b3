"""The `tallystick keys` commands."""
