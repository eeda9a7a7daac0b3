"""Network status for supervisors: the validators with their latest votes, and open alerts."""

from collections.abc import Sequence
from typing import Final

from sqlalchemy import ColumnElement, and_, or_, select

from tallystick.network.proofs.receipts import EPOCH_STEP
from tallystick.network.wire.membership import MemberEntry
from tallystick.services.database.blocks.stored_range import decode_range
from tallystick.services.database.node_status import NodeState, load_node_states
from tallystick.services.database.queries.name_lookup import bank_name
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.tables.permanent import ALARMS, EPOCHS, RECORDS
from tallystick.services.database.view_models import AsOf, MemberState, OpenAlert, ValidatorStatus
from tallystick.services.database.visibility import Viewer

ALARMS_MAX: Final = 100
CERTIFICATES_MAX: Final = 16
"""Number of recent quorum certificates searched for a validator's latest vote."""

BEHIND_MS: Final = 5_000
"""A node counts as behind if its latest block is this much older than another node's."""


def list_validator_statuses(snapshot: ReadSnapshot, viewer: Viewer) -> tuple[ValidatorStatus, ...]:
    """Return the current validators, each with its node's status and the latest block that it
    signed.

    Only banks and supervisors may see this.
    """
    if viewer.is_customer or viewer.has_no_account_access:
        return ()
    validators = _load_validator_set(snapshot)
    last_votes = dict[int, AsOf]()
    encoded_ranges = snapshot.connection.scalars(
        select(RECORDS.c.data)
        .where(RECORDS.c.last > 0, RECORDS.c.last <= snapshot.as_of.height)
        .order_by(RECORDS.c.last.desc())
        .limit(CERTIFICATES_MAX)
    )
    for encoded_range in encoded_ranges:
        block_range = decode_range(encoded_range).run
        last_header = block_range.blocks[-1].header
        for vote in block_range.certificate.votes:
            last_votes.setdefault(vote.signer, AsOf(last_header.height, last_header.time_ms))
        if all(validator.id in last_votes for validator in validators):
            break
    node_states = () if snapshot.is_past else load_node_states(snapshot.connection)
    return tuple(
        _build_validator_status(snapshot, validator, last_votes.get(validator.id), node_states)
        for validator in validators
    )


def _build_validator_status(
    snapshot: ReadSnapshot,
    validator: MemberEntry,
    last_vote: AsOf | None,
    states: Sequence[NodeState],
) -> ValidatorStatus:
    node_state = next((state for state in states if state.node == validator.id), None)
    heights = [state.height for state in states if state.height is not None]
    height = None if node_state is None else node_state.height
    return ValidatorStatus(
        id=validator.id,
        name=validator.name,
        participant=validator.participant,
        bank=bank_name(snapshot, validator.participant),
        last_vote=last_vote,
        state=_classify_node(node_state, states),
        height=height,
        behind=0 if height is None else max(heights) - height,
        answered_ms=None if node_state is None else node_state.answered_ms,
        sentence="" if node_state is None else node_state.sentence,
    )


def _classify_node(node_state: NodeState | None, states: Sequence[NodeState]) -> MemberState:
    if node_state is None:
        return MemberState.UNKNOWN
    if not node_state.answers:
        return MemberState.SILENT
    if node_state.sentence:
        return MemberState.HALTED
    newest_ms = max(state.block_time_ms or 0 for state in states)
    is_behind = newest_ms - (node_state.block_time_ms or 0) > BEHIND_MS
    return MemberState.BEHIND if is_behind else MemberState.LEVEL


def _load_validator_set(snapshot: ReadSnapshot) -> tuple[MemberEntry, ...]:
    for data in snapshot.connection.scalars(select(EPOCHS.c.step).order_by(EPOCHS.c.epoch.desc())):
        step = EPOCH_STEP.decode_trusted(data)
        if step.header.height <= snapshot.as_of.height:
            return step.members.members
    return snapshot.genesis.members


def list_open_alerts(snapshot: ReadSnapshot, viewer: Viewer) -> tuple[OpenAlert, ...]:
    """Return the alerts that were open at the snapshot's time, oldest first.

    An alert may mention any account, so only viewers who may read everything receive them.
    """
    if not viewer.everything:
        return ()
    table = ALARMS.c
    time_ms = snapshot.as_of.time_ms
    is_open: ColumnElement[bool] = table.ended_ms.is_(None)
    if snapshot.is_past:
        is_open = and_(table.since_ms <= time_ms, or_(is_open, table.ended_ms > time_ms))
    rows = snapshot.connection.execute(
        select(table.kind, table.since_ms, table.height, table.about, table.sentence)
        .where(is_open)
        .order_by(table.since_ms, table.number)
        .limit(ALARMS_MAX)
    )
    return tuple(OpenAlert(*row) for row in rows)
