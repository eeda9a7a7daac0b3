"""Runs real third-party servers on loopback, one module each. They are installed from Debian or
upstream packages, and each runs as its own user.
"""
