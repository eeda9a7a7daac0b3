"""The `tallystick network` commands of the founding ceremony."""
