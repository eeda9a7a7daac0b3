"""The `tallystick relay` commands."""
