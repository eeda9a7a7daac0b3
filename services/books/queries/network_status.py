"""Network status for supervisors: the validators with their latest votes, and open alerts."""

from collections.abc import Sequence
from typing import Final

from sqlalchemy import ColumnElement, and_, or_, select

from tallystick.network.proofs.receipts import EPOCH_STEP
from tallystick.network.wire.membership import MemberEntry
from tallystick.services.books.block_store.stored_range import decode_range
from tallystick.services.books.node_status import NodeState, node_states
from tallystick.services.books.queries.name_lookup import bank_name
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.tables import ALARMS, EPOCHS, RECORDS
from tallystick.services.books.view_models import AsOf, MemberState, OpenAlert, ValidatorStatus
from tallystick.services.books.visibility import Viewer

ALARMS_MAX: Final = 100
CERTIFICATES_MAX: Final = 16
"""Number of recent quorum certificates searched for a validator's latest vote."""

BEHIND_MS: Final = 5_000
"""A node counts as behind if its latest block is this much older than another node's."""


def members(look: ReadSnapshot, viewer: Viewer) -> tuple[ValidatorStatus, ...]:
    """Return the current validators, each with its node's status and the latest block that it
    signed.

    Only banks and supervisors may see this.
    """
    if viewer.is_customer or viewer.sees_nothing:
        return ()
    entries, votes = _validator_set(look), dict[int, AsOf]()
    rows = look.connection.scalars(
        select(RECORDS.c.data)
        .where(RECORDS.c.last > 0, RECORDS.c.last <= look.as_of.height)
        .order_by(RECORDS.c.last.desc())
        .limit(CERTIFICATES_MAX)
    )
    for data in rows:
        run = decode_range(data).run
        newest = run.blocks[-1].header
        for vote in run.certificate.votes:
            votes.setdefault(vote.signer, AsOf(newest.height, newest.time_ms))
        if all(entry.id in votes for entry in entries):
            break
    states = () if look.is_past else node_states(look.connection)
    return tuple(_member(look, entry, votes.get(entry.id), states) for entry in entries)


def _member(
    look: ReadSnapshot, entry: MemberEntry, vote: AsOf | None, states: Sequence[NodeState]
) -> ValidatorStatus:
    """Build a validator's status from its latest vote and its node's last report."""
    own = next((each for each in states if each.node == entry.id), None)
    heights = [each.height for each in states if each.height is not None]
    height = None if own is None else own.height
    return ValidatorStatus(
        id=entry.id,
        name=entry.name,
        participant=entry.participant,
        bank=bank_name(look, entry.participant),
        last_vote=vote,
        state=_member_state(own, states),
        height=height,
        behind=0 if height is None else max(heights) - height,
        answered_ms=None if own is None else own.answered_ms,
        sentence="" if own is None else own.sentence,
    )


def _member_state(own: NodeState | None, all_: Sequence[NodeState]) -> MemberState:
    if own is None:
        return MemberState.UNKNOWN
    if not own.answers:
        return MemberState.SILENT
    if own.sentence:
        return MemberState.HALTED
    newest_ms = max(each.block_time_ms or 0 for each in all_)
    late = newest_ms - (own.block_time_ms or 0) > BEHIND_MS
    return MemberState.BEHIND if late else MemberState.LEVEL


def _validator_set(look: ReadSnapshot) -> tuple[MemberEntry, ...]:
    """Return the validator set at the snapshot's height."""
    for data in look.connection.scalars(select(EPOCHS.c.step).order_by(EPOCHS.c.epoch.desc())):
        step = EPOCH_STEP.decode_own(data)
        if step.header.height <= look.as_of.height:
            return step.members.members
    return look.genesis.members


def alarms(look: ReadSnapshot, viewer: Viewer) -> tuple[OpenAlert, ...]:
    """Return the alerts that were open at the snapshot's time, oldest first.

    An alert may mention any account, so only viewers who may read everything receive them.
    """
    if not viewer.everything:
        return ()
    table = ALARMS.c
    time_ms = look.as_of.time_ms
    is_open: ColumnElement[bool] = table.ended_ms.is_(None)
    if look.is_past:
        is_open = and_(table.since_ms <= time_ms, or_(is_open, table.ended_ms > time_ms))
    rows = look.connection.execute(
        select(table.kind, table.since_ms, table.height, table.about, table.sentence)
        .where(is_open)
        .order_by(table.since_ms, table.number)
        .limit(ALARMS_MAX)
    )
    return tuple(OpenAlert(*row) for row in rows)
