"""Shared SQLite and PostgreSQL support: connections and transactions, URL options, and
operator-facing error messages.
"""
