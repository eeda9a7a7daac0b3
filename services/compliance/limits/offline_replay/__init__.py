"""Tests a change file's limits and rules against a books database or a stopped node's ledger."""
