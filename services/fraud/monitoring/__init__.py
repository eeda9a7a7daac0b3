"""Transaction monitoring: each bank's own rules, evaluated off the ledger."""
