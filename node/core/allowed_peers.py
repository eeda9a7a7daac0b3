"""Decides which peers may connect, based on the validator set recorded in the ledger.

A current validator may connect with its listed TLS key. A retired TLS key is always refused, as is
a retired id before level 7. Any other peer that the operator has configured may connect, because a
replacement validator or a new bank must follow the chain before its epoch starts; until then it is
served only final blocks. `network.transport` performs the handshake.
"""

from tallystick.contracts.protocol_levels import LEVEL_KEY, decode_level
from tallystick.contracts.state import MEMBERS_KEY, MEMBERSHIP, decode_record
from tallystick.contracts.validator_keys import CLAIMED_TLS_KEY, RETIRED_TLS_KEY, read_claims
from tallystick.network.wire.ids import NodeId
from tallystick.node.core.ledger.ledger import Ledger


def may_connect(ledger: Ledger, node: NodeId, tls_key_hash: bytes) -> bool:
    """Return whether the peer may connect. `tls_key_hash` is the 32-byte hash of the TLS key that
    it authenticated with.
    """
    listed_keys = {entry.id: entry.tls_key_hash for entry in ledger.voters}
    if node in listed_keys:
        return listed_keys[node] == tls_key_hash
    if tls_key_hash in listed_keys.values() and not _may_be_copied(ledger, node, tls_key_hash):
        return False
    return not was_removed(ledger, node, tls_key_hash)


def was_removed(ledger: Ledger, node: NodeId, tls_key_hash: bytes | None = None) -> bool:
    """Return whether the node with this id and TLS key has permanently left the validator set.

    From level 7 an id can be used again, so only the key counts.
    """
    state = ledger.state
    membership = decode_record(MEMBERSHIP, state.record(MEMBERS_KEY))
    reuses_ids = decode_level(state.record(LEVEL_KEY)).rotates_validator_keys
    if tls_key_hash is not None and state.record(RETIRED_TLS_KEY + tls_key_hash) is not None:
        is_listed = any(
            (entry.id, entry.tls_key_hash) == (node, tls_key_hash) for entry in ledger.voters
        )
        return not (is_listed or _may_be_copied(ledger, node, tls_key_hash))
    return membership is not None and any(
        retired.tls_key_hash == tls_key_hash or (retired.id == node and not reuses_ids)
        for retired in membership.retired
    )


def _may_be_copied(ledger: Ledger, node: NodeId, tls_key_hash: bytes) -> bool:
    """Return whether banks have listed this key without a proof, and only for other nodes."""
    claims = read_claims(ledger.state.record, CLAIMED_TLS_KEY + tls_key_hash)
    return bool(claims) and node not in claims.values()
