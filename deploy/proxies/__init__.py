"""Generates proxy configurations: HAProxy for API clients, and nginx for browsers."""
