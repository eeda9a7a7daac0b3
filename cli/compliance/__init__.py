"""The `tallystick compliance` commands."""
