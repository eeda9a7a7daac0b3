"""Builds account reports and notifications from the books database."""
