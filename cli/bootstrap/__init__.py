"""The `tallystick network` commands, and key and directory creation for new nodes."""
