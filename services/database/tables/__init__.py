"""The definitions of every service's tables."""
