"""HTTPS connections to nodes: endpoint selection, TLS pinning, tokens and responses."""
