"""The `tallystick calendar` commands."""
