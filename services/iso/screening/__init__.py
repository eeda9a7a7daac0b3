"""Passes the parties that a payment message names to sanctions screening."""
