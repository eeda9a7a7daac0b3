"""`--join`: bootstraps a node that has no ledger from a snapshot served by the validators."""
