"""Delivers responses and incoming payments to the payment hub, and messages to other banks."""
