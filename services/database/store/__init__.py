"""The store: user data that cannot be derived from the ledger, such as references, notes and
webhooks.

A rebuild does not touch it.
"""
