"""Finds proof that a validator has voted before, for when its double-sign guard is blank.

A new validator and one that has lost its disk both have a blank guard. Only the ledger and the
other validators can tell them apart. `node.core.recovery` checks a guard that is not blank.
"""

from collections.abc import Iterator
from typing import Final

from msgspec import Struct, msgpack

from tallystick.network.proofs.quorum_certificates import Certificate
from tallystick.network.wire.blocks import Header, Result
from tallystick.network.wire.ids import NodeId
from tallystick.network.wire.membership import MemberEntry
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.ledger import Ledger

SEARCHED_BLOCKS_MAX: Final = 10_000
"""Number of recent blocks that are searched for a vote, which bounds the delay of a first start."""


class _CertifiedHeader(Struct, array_like=True, frozen=True):
    """The leading fields of a `BlockRecord`."""

    header: Header
    result: Result
    certificate: Certificate


_decode_certified_header = msgpack.Decoder(_CertifiedHeader).decode


def is_same_validator(earlier: MemberEntry, later: MemberEntry) -> bool:
    """Return True if two epochs' entries describe one node. Its vote key may have been rotated,
    whereas a node that reuses a retired id has new keys of every kind.
    """
    return earlier.id == later.id and (
        earlier.vote_key == later.vote_key or earlier.tls_key_hash == later.tls_key_hash
    )


def find_own_vote_height(ledger: Ledger, node_id: NodeId, first_view: int = 0) -> int | None:
    """Return the height of a block whose certificate contains a vote that this validator cast in
    `first_view` or later. Return None if there is none, or if the node is not a validator.
    """
    for certificate in _iter_certificates_since(ledger, _find_admission_epoch(ledger, node_id)):
        if certificate.view >= first_view and any(
            vote.signer == node_id for vote in certificate.votes
        ):
            return certificate.height
    return None


def _find_admission_epoch(ledger: Ledger, node_id: NodeId) -> int:
    """Return the epoch since which the node has been a validator, or the next epoch if it is not
    one.
    """
    epoch: int = ledger.members.epoch
    entry = next((voter for voter in ledger.voters if voter.id == node_id), None)
    if entry is None:
        return epoch + 1
    while epoch > 0:
        previous_set = ledger.get_epoch_step(epoch - 1).members if epoch > 1 else ledger.genesis
        if not any(is_same_validator(member, entry) for member in previous_set.members):
            break
        epoch -= 1
    return epoch


def _iter_certificates_since(ledger: Ledger, first_epoch: int) -> Iterator[Certificate]:
    """Yield the certificates of recent blocks and of epoch changes, back to `first_epoch`."""
    lowest_height = max(ledger.first, ledger.height - SEARCHED_BLOCKS_MAX + 1)
    for height in range(ledger.height, lowest_height - 1, -1):
        row = ledger.rows.get(schema.height_key(schema.BLOCK, height))
        if row is None or (block := _decode_certified_header(row)).header.epoch < first_epoch:
            break
        yield block.certificate
    for epoch in range(ledger.members.epoch, first_epoch, -1):
        yield ledger.get_epoch_step(epoch).certificate
