"""The `tallystick pay` command, for one payment or a payment file."""
