"""Queries and routes for returned payments."""
