"""Sanctions screening: list importers, name matching, and the screening of a bank's parties."""
