"""Compliance cases: a bank's alerts, grouped by customer, and what its officers did about them.
Includes blocked amounts and reading the access log.
"""
