"""The observer: a read-only node with which a regulator re-executes and verifies every block.

`monitor` reports on the re-execution, and `http_app` serves the read-only API. An observer has no
key for voting or submitting transactions.
"""
