"""The `tallystick network level` commands, which show and upgrade the protocol level."""
