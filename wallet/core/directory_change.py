"""The transaction that signs a participant directory's list of banks.

The governor sends an empty `Change` with the list's digest as `payload_root`. The ledger settles an
empty change only for the governor, and shows it to every bank.
"""

from tallystick.network.wire.transactions import Change, Transaction


def get_published_digest(transaction: Transaction) -> bytes | None:
    """Return the digest of the list that a transaction publishes, if it publishes one."""
    if not isinstance(transaction, Change) or not any(transaction.payload_root):
        return None
    has_effect = transaction.limits or transaction.tiers or transaction.assets or transaction.roles
    return None if has_effect else transaction.payload_root
