"""The `tallystick audit` commands, for regulators and auditors."""
