"""The `tallystick network` group, and its commands for local test networks."""
