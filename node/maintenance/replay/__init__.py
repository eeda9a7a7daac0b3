"""`tallystick audit replay`: re-executes a history in parallel, split at state snapshots."""
