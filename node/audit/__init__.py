"""The observer node used by regulators. `observer` monitors the re-execution of every block, and
`app` serves the read-only API.

An observer has no key for voting or submitting transactions.
"""
