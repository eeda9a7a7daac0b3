"""An Ethereum JSON-RPC view of the ledger, without I/O.

Assets appear as ERC-20 contracts, and payments as transactions and logs.
"""
