"""Small utilities that every layer may use. This package imports nothing else from Tallystick."""
