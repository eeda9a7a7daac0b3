"""Submits transactions and determines their outcome: retries and idempotency."""
