"""The `tallystick people` commands, which show, export and erase a data subject's personal data."""
