"""Sets up a bank from `bank.toml`, and runs, checks and backs up its services."""
