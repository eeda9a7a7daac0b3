"""The `tallystick network` commands for a party's certificates, tokens and addresses."""
