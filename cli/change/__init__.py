"""The `tallystick change` command, which submits governance changes."""
