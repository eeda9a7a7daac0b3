"""Shared SQLite and PostgreSQL support: connection URLs and options, and operator-facing error
messages.
"""
