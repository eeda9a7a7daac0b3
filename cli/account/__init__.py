"""The `tallystick account` commands, and `issue` and `watch`."""
