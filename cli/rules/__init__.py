"""The `tallystick rules replay` command, which tests proposed AML limits against past payments."""
