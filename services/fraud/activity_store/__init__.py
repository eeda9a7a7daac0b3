"""Keeps the activity of each party in a database, behind a bounded cache."""
