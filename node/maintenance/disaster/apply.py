"""The last step of a recovery: a validator stores the plan's tip and enters its generation.

A validator with its complete signing history keeps it. Any other is revived: it receives a new
history that begins in the plan's generation, in which its key has never signed. An ordinary view
change or election then resumes the network.
"""

from dataclasses import dataclass

from msgspec.structs import replace

from tallystick.common.errors import OperationalError
from tallystick.consensus.accountability.double_sign_guard import (
    GUARD_RECORD,
    DoubleSignGuard,
    GuardRecord,
    first_view_in_generation,
    generation_for_view,
)
from tallystick.consensus.pbft.state import RECORD as PBFT_RECORD
from tallystick.consensus.pbft.state import EngineRecord as PbftRecord
from tallystick.consensus.raft.state import RECORD as RAFT_RECORD
from tallystick.network.wire import bounds
from tallystick.network.wire.ids import NodeId
from tallystick.network.wire.vote_signing import batch_digest
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.block_data import BLOCK_DATA
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.mempool.durable_batches import encode_bodies
from tallystick.node.core.ports import HistoryIndex, Pairs
from tallystick.node.core.recovery import find_guard_error, find_ledger_generation
from tallystick.node.core.signing_history import find_own_vote_height
from tallystick.node.maintenance.disaster.freeze import raise_generation
from tallystick.node.maintenance.disaster.plan import (
    Plan,
    certificate_sort_key,
    compute_pending_block_hash,
    raft_log_sort_key,
)
from tallystick.node.maintenance.ports import WritableGuard, WritableStore

_SPARE_ID_ADVICE = (
    "A plan revives a validator only once. Replace this validator with the bank's spare id "
    "(`tallystick node prepare-spare`), or start a new recovery if the network has no quorum"
)


@dataclass(frozen=True, slots=True)
class ApplyResult:
    """What applying a plan did."""

    is_revived: bool
    """True if the validator had lost its signing history."""
    was_running: bool
    """True if the validator had already taken part in the generation, so nothing was changed."""
    height: int
    """The height of the validator's ledger. It fetches later final blocks when it starts."""


def apply_plan(
    plan: Plan,
    store: WritableStore,
    guard: WritableGuard,
    node_id: NodeId,
    history_index: HistoryIndex | None = None,
) -> ApplyResult:
    """Prepare a stopped validator to resume from the plan's tip.

    The call may be repeated, also after a crash. Raises `OperationalError`, and changes nothing, if
    the plan is outdated or the validator could sign twice in the plan's generation.
    """
    ledger = Ledger(plan.genesis, store, history_index)
    epoch = ledger.members.epoch
    file_record = guard.read()
    stored_record = store.get(schema.GUARD)
    records = [GUARD_RECORD.decode(record) for record in (file_record, stored_record) if record]
    guard_generations = [generation_for_view(record.floor) for record in records]
    latest_generation = max([find_ledger_generation(ledger), *guard_generations])
    if latest_generation > plan.generation:
        raise OperationalError(
            f"this plan is for generation {plan.generation}, but the validator has already "
            f"reached generation {latest_generation}. Use the latest plan"
        )
    has_history = file_record is not None and not find_guard_error(
        epoch, file_record, stored_record, store.get(schema.ENGINE)
    )
    if has_history:
        double_sign_guard = DoubleSignGuard(epoch, stored_record)
        if double_sign_guard.generation == plan.generation and (
            double_sign_guard.has_used_generation or epoch > plan.epoch
        ):
            return ApplyResult(is_revived=False, was_running=True, height=ledger.height)
        if (
            find_own_vote_height(ledger, node_id, first_view_in_generation(plan.generation))
            is not None
        ):
            raise OperationalError(
                f"this validator already votes in generation {plan.generation} on another machine. "
                "Shut this machine down permanently"
            )
    else:
        _check_restart_without_history(plan, ledger, records, node_id)
        sequence = max((record.sequence for record in records), default=0)
        empty_history = GuardRecord(sequence, epoch, 0, 0, (), None)
        double_sign_guard = DoubleSignGuard(epoch, GUARD_RECORD.encode(empty_history))
    # A validator in an earlier epoch has signed nothing in the plan's, so it needs no tip.
    rows = _build_tip_rows(plan, ledger) if epoch == plan.epoch else {}
    raise_generation(store, guard, double_sign_guard, plan.generation, rows)
    return ApplyResult(is_revived=not has_history, was_running=False, height=ledger.height)


def _check_restart_without_history(
    plan: Plan, ledger: Ledger, records: list[GuardRecord], node_id: NodeId
) -> None:
    """Raise `OperationalError` unless a validator without its history can safely start again."""
    members = plan.members.members + (plan.next_members.members if plan.next_members else ())
    if all(member.id != node_id for member in members):
        raise OperationalError(
            f"node {node_id} is not a validator in this plan, so it does not need to apply it"
        )
    if node_id in plan.reporters:
        raise OperationalError(
            "this validator reported as a survivor, but this machine does not have its signing "
            f"history. Apply the plan on the machine that wrote the report. {_SPARE_ID_ADVICE}"
        )
    first_view = first_view_in_generation(plan.generation)
    has_recorded_use = any(
        record.floor > first_view or any(slot.view >= first_view for slot in record.slots)
        for record in records
    )
    if has_recorded_use or find_own_vote_height(ledger, node_id, first_view) is not None:
        raise OperationalError(
            f"this validator has already voted in generation {plan.generation}, and has lost the "
            f"record of those votes. {_SPARE_ID_ADVICE}"
        )
    if ledger.members.epoch < plan.epoch:
        raise OperationalError(
            f"this ledger ends in epoch {ledger.members.epoch}, but the plan is for epoch "
            f"{plan.epoch}. Move the data folder away and run the command again, which downloads "
            "the ledger from the survivors"
        )
    if ledger.members.epoch > (plan.next_members or plan.members).epoch:
        raise OperationalError(
            f"the validator set has changed since this plan was made. {_SPARE_ID_ADVICE}"
        )


def _build_tip_rows(plan: Plan, ledger: Ledger) -> Pairs:
    """Return the rows that a validator would have if it had voted for the tip."""
    rows: Pairs = {}
    for block in plan.blocks:
        if block.data.header.height <= ledger.height:
            continue
        rows[schema.PENDING + compute_pending_block_hash(block)] = BLOCK_DATA.encode(block.data)
        ids = block.data.body_ids()
        for start in range(0, len(ids), bounds.BODIES_PER_FRAME_MAX):
            batch = slice(start, start + bounds.BODIES_PER_FRAME_MAX)
            rows[schema.BATCH + batch_digest(ids[batch])] = encode_bodies(block.bodies[batch])
    stored_record = ledger.store.get(schema.ENGINE)
    build_record = _build_pbft_record if plan.genesis.engine == "pbft" else _build_raft_record
    rows[schema.ENGINE] = build_record(plan, stored_record)
    return rows


def _build_pbft_record(plan: Plan, stored: bytes | None) -> bytes:
    """Return an engine record with the higher of the tip's certificate and the validator's own."""
    own = None if stored is None else PBFT_RECORD.decode(stored).high
    certificates = [certificate for certificate in (own, plan.certificate) if certificate]
    high = max(certificates, key=certificate_sort_key, default=None)
    return PBFT_RECORD.encode(PbftRecord(first_view_in_generation(plan.generation), high, None))


def _build_raft_record(plan: Plan, stored_record: bytes | None) -> bytes | None:
    """Return an engine record with the more up-to-date of the plan's log and the validator's own.

    Entries keep their terms, so logs from different plans still match.
    """
    own_log = None if stored_record is None else RAFT_RECORD.decode(stored_record)
    log = plan.log
    if log is None or (
        own_log is not None and raft_log_sort_key(own_log) >= raft_log_sort_key(log)
    ):
        return stored_record
    # The plan contains only the blocks above its last final one. The validator fetches the others
    # before it votes.
    final_count = plan.final_height - log.final_height
    if final_count > 0:
        last_final_row = log.rows[final_count - 1]
        log = replace(
            log,
            final_height=plan.final_height,
            final_term=last_final_row.term,
            final_link=last_final_row.link,
            rows=log.rows[final_count:],
        )
    return RAFT_RECORD.encode(
        replace(log, term=first_view_in_generation(plan.generation), voted_for=None)
    )
