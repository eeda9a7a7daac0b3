"""`tallystick liquidity`: simulates a day of payments offline, with and without netting."""
