"""The `tallystick doctor` command."""
