"""The `tallystick request-status` and `request-cancel` commands."""
