"""Pays, tracks and refunds payment requests, each at most once."""
