"""The `tallystick cases` commands."""
