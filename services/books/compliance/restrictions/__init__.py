"""Queries for restrictions, and for the customers that they apply to."""
