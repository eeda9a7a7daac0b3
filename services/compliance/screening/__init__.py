"""Stored sanctions lists, screening requests and hits."""
