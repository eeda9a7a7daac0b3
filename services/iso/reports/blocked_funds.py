"""Reads what reports may say about blocked and seized funds.

The payment hub must not learn of a sanctions hit before officers have confirmed it.
"""

from sqlalchemy import ColumnElement, Exists, or_, select

from tallystick.contracts.aml.restriction_changes import OVERFLOW_REFERENCE
from tallystick.network.proofs.governance_records import ATTESTER
from tallystick.network.wire.transactions import Restrict
from tallystick.network.wire.transactions.codec import NUMBER_BY_KIND
from tallystick.services.compliance.stops.store import StoppedPayment, load_payments
from tallystick.services.database.blocks.decoded_transactions import SEIZE
from tallystick.services.database.cursor import last_block_position
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.tables.screening import BLOCKED, HITS, STOPPED


def read_blocked_minor(
    snapshot: ReadSnapshot, account: bytes, asset: str, height: int, decided_before_ms: int
) -> int:
    """Return the amount that was blocked after a block, in minor units.

    A block that screening placed counts only if its hit was confirmed before `decided_before_ms`.
    """
    blocks, roles = snapshot.tables.controls.restrictions.c, snapshot.tables.controls.bank_roles.c
    position = last_block_position(height)
    is_by_attester = select(roles.holder).where(
        roles.role == ATTESTER, roles.holder == blocks.actor
    )
    has_hit = select(STOPPED.c.digest).where(STOPPED.c.digest == blocks.reference)
    is_ordered = blocks.kind.in_((NUMBER_BY_KIND[Restrict], SEIZE)) & ~is_by_attester.exists()
    query = select(blocks.amount_minor).where(
        blocks.subject == account,
        blocks.asset == asset,
        blocks.flags != 0,
        blocks.position <= position,
        or_(blocks.ended.is_(None), blocks.ended > position),
        or_(
            is_ordered & ~has_hit.exists() & (blocks.reference != OVERFLOW_REFERENCE),
            _has_confirmed_hit(blocks.reference).where(HITS.c.decided_ms < decided_before_ms),
        ),
    )
    return sum(snapshot.connection.scalars(query))


def find_seized_payment(snapshot: ReadSnapshot, position: int) -> StoppedPayment | None:
    """Return the payment whose amount the seizure at a position took, if its hit is confirmed."""
    blocks = snapshot.tables.controls.restrictions.c
    is_seized = STOPPED.c.digest.in_(select(blocks.reference).where(blocks.position == position))
    is_confirmed = _has_confirmed_hit(STOPPED.c.digest)
    return next(iter(load_payments(snapshot.connection, is_seized, is_confirmed)), None)


def _has_confirmed_hit(digest: ColumnElement[bytes]) -> Exists:
    hits = select(HITS.c.id).join(BLOCKED, BLOCKED.c.hit == HITS.c.id)
    return hits.where(BLOCKED.c.digest == digest, HITS.c.state == "confirmed").exists()
