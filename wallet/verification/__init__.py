"""Verifies responses, proof files and payee credentials against the genesis document."""
