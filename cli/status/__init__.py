"""The `tallystick status` command."""
