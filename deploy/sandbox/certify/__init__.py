"""Certifies a payment hub by playing scenarios against it in the sandbox."""
