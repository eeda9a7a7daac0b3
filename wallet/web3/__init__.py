"""Providers that let an unmodified web3.py read the ledger and send payments."""
