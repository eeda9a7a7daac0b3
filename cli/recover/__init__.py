"""The `tallystick recover` commands, which resume a network that has lost its quorum."""
