"""Implements `tallystick pay --file`: validation, journal, submission and results."""
