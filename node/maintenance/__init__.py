"""Offline maintenance of a node's ledger: verify, compare, back up, restore, prune, join and
repair.

Only quorum certificates are trusted, never the local disk, a peer or a backup. The node's own
commitments (votes, the double-sign guard record, and payments stored for other nodes) are copied
unchanged. If they are damaged, the operation fails.
"""
