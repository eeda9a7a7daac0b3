"""The `tallystick holds` commands."""
