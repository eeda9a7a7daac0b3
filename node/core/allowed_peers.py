"""Decides which peers may connect, based on the validator set recorded in the ledger.

A current validator may connect with the TLS key that it joined with. An id or key that was removed
from the validator set is always refused. Any other peer that the operator has configured may
connect, because a replacement validator or a new bank must follow the chain before its epoch
starts; until then it is served only final blocks. `network.transport` performs the handshake.
"""

from collections.abc import Sequence

from tallystick.contracts.state import MEMBERS_KEY, MEMBERSHIP, RetiredValidator, decode_record
from tallystick.network.wire.ids import NodeId
from tallystick.node.core.ledger.ledger import Ledger


def may_connect(ledger: Ledger, node: NodeId, tls_key_hash: bytes) -> bool:
    """Return whether the peer may connect. `tls_key_hash` is the 32-byte hash of the TLS key that
    it authenticated with.
    """
    for entry in ledger.voters:
        if entry.id == node or entry.tls_key_hash == tls_key_hash:
            return (entry.id, entry.tls_key_hash) == (node, tls_key_hash)
    return all(
        retired.id != node and retired.tls_key_hash != tls_key_hash
        for retired in _list_retired_validators(ledger)
    )


def was_removed(ledger: Ledger, node: NodeId) -> bool:
    """Return whether this node id was removed from the validator set. Removal is permanent."""
    return any(retired.id == node for retired in _list_retired_validators(ledger))


def _list_retired_validators(ledger: Ledger) -> Sequence[RetiredValidator]:
    membership = decode_record(MEMBERSHIP, ledger.state.record(MEMBERS_KEY))
    return () if membership is None else membership.retired
