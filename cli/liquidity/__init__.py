"""The `tallystick liquidity` commands."""
