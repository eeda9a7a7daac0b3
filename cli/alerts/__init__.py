"""The `tallystick network alarms` command."""
