"""The `tallystick reserve` commands."""
