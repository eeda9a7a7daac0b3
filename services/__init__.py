"""Optional processes that a bank runs alongside its node: indexer, gateway, fraud and relay."""
