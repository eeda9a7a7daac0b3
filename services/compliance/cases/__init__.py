"""Compliance cases: a bank's alerts, grouped by customer, and what its officers decided."""
