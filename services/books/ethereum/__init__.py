"""Serves Ethereum JSON-RPC from the books database. `network.ethereum` defines the translation."""
