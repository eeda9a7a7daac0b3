"""Webhooks: payments told to addresses that the operator has allowed, signed, and sent again until they arrive."""
