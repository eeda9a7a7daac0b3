"""The `tallystick record` commands."""
