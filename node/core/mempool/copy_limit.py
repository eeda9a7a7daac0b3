"""Limits the pending copies of one transaction, which have its digest and other signatures.

A block can contain only one of them. If the ledger rejects it without using its id, each further
copy takes another block. The limit applies at admission, and never to a block's validity.
"""

from collections.abc import Container, Sequence
from enum import IntEnum
from typing import Final

from tallystick.contracts.authorization import meets_threshold
from tallystick.network.wire.ids import BodyId
from tallystick.node.core.events import CheckedBody
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.mempool.pool import UNKNOWN_BANK, Mempool

COPIES_MAX: Final = 2
"""Enough for a payment and a retry by a signer whose signatures are randomized, such as an HSM."""


class _Authority(IntEnum):
    NONE = 0
    SIGNING_LIMIT = 1
    """One key has signed within limits that may be used up when the transaction is executed."""
    THRESHOLD = 2


def find_surplus_copies(
    ledger: Ledger, pool: Mempool, bodies: Sequence[CheckedBody], attached_ids: Container[BodyId]
) -> set[BodyId]:
    """Return the arrivals that already have `COPIES_MAX` copies, pending or earlier in `bodies`.

    A copy counts only against those that are at most as likely to settle. A wrongly signed one, or
    one that waits for an attestation, thus never displaces the real payment. `attached_ids` are the
    arrivals that wait for one.
    """
    digests = {body.digest for body in bodies}
    if len(digests) == len(bodies) and not pool.has_any_digest(digests):
        return set()

    def rank_copy(body: CheckedBody) -> tuple[_Authority, bool]:
        is_attached = body.body_id in (pool.attached if body.body_id in pool else attached_ids)
        return _find_authority(ledger, pool, body), is_attached

    ranks_by_digest = {
        digest: {copy.body_id: rank_copy(copy) for copy in pool.list_copies(digest)}
        for digest in digests
    }
    surplus_ids = set()
    for body in bodies:
        ranks = ranks_by_digest[body.digest]
        authority, is_attached = rank_copy(body)
        rival_count = sum(
            rival_authority >= authority and (is_attached or not is_rival_attached)
            for rival_authority, is_rival_attached in ranks.values()
        )
        if rival_count < COPIES_MAX:
            ranks[body.body_id] = authority, is_attached
        elif body.body_id not in ranks:
            surplus_ids.add(body.body_id)
    return surplus_ids


def _find_authority(ledger: Ledger, pool: Mempool, body: CheckedBody) -> _Authority:
    account = ledger.account(body.transaction.account)
    if account is not None and meets_threshold(account, body.transaction.witnesses):
        return _Authority.THRESHOLD
    return _Authority.NONE if pool.look_up_bank(body) == UNKNOWN_BANK else _Authority.SIGNING_LIMIT
