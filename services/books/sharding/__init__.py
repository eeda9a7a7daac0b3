"""Sharded books: an instance that verifies whole blocks, but stores only some banks' data."""
