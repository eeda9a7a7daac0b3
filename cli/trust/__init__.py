"""The `tallystick network trust` command."""
