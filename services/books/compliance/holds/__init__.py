"""Payments that are held for manual review."""
