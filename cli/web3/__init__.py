"""The `tallystick web3` commands."""
