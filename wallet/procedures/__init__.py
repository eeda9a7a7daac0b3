"""Procedures that combine several wallet calls for the commands. They are not public API."""
