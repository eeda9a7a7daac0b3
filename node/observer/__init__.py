"""The observer node used by regulators. `monitor` monitors the re-execution of every block, and
`http_app` serves the read-only API.

An observer has no key for voting or submitting transactions.
"""
