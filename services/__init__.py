"""Optional processes that a bank runs alongside its node: indexer, gateway, fraud and relay.

No service imports another. `database/DESIGN.md` shows the packages that they share.
"""
