"""The `tallystick personal-data` commands, which show, export and erase a person's records."""
