"""Read-only requests to nodes: balances, outcomes, status and the protocol level."""
