"""Generates reverse proxy configurations for a network: HAProxy for API clients and nginx for
browsers.
"""
