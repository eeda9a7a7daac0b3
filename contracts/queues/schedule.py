"""Decides which netting passes a block runs, and writes the queues back.

This runs last in the block, on the balances that its transactions and expiries have left.
`rotation` has the schedule of level 7. At level 6, a block nets one asset, and only if something
has changed since that asset's last pass. The exception is the close of a business day: every asset
that closes gets its last netting in the same block, and they share the budget.
"""

from collections.abc import Collection, Mapping
from typing import Final, cast

from msgspec.structs import replace

from tallystick.contracts.queue_book import PassReport, decode_netting_record
from tallystick.contracts.queues.candidates import ceil_div
from tallystick.contracts.queues.netting_pass import NettingPass
from tallystick.contracts.queues.rotation import run_due_netting_passes
from tallystick.contracts.queues.triggers import has_debtor_changed, may_change_controls
from tallystick.contracts.state import BlockInput, WorkingSet
from tallystick.network.proofs.business_calendar import Phase
from tallystick.network.proofs.queue_records import (
    NETTING_RECORD,
    QUEUE_RECORD,
    QUEUED_ASSETS,
    QUEUED_ASSETS_KEY,
    NettingRecord,
    NettingRecord2,
    QueuedAssets,
    QueueRecord,
    netting_key,
    queue_key,
)

STEPS_MIN: Final = 4_000
"""The least budget of a pass, so that a full queue can be read whatever `block_work_max` is."""

IDLE_PAUSE_MS: Final = 1_000
"""The pause after a pass that settled nothing."""

PAUSE_MS_MAX: Final = 2_000
"""The longest pause. It takes about 30 full queues to reach it."""

STEPS_PER_PAUSE_MS: Final = 100
"""After any other pass, the pause is about ten times its duration, up to `PAUSE_MS_MAX`.
Otherwise a bank could force a full pass in every block by letting one cent settle.
"""

REWRITE_STEPS: Final = 6
"""What each payment in a queue that is written back adds to a pass's duration."""


def compute_step_budget(block: BlockInput) -> int:
    """Return a block's budget for netting: a quarter of its work limit, at four steps per unit."""
    return max(STEPS_MIN, block.parameters.block_work_max)


def run_passes(working_set: WorkingSet, block: BlockInput) -> list[PassReport]:
    """Run the passes that are due, and add the payments that they end to `ended_payments`."""
    assets_record = working_set.record(QUEUED_ASSETS_KEY)
    if assets_record is None and not working_set.queues.changed_banks:
        return []
    stored = () if assets_record is None else QUEUED_ASSETS.decode_trusted(assets_record).assets
    assets = sorted({*stored, *working_set.queues.changed_banks})
    changes_controls = may_change_controls(block)
    run_version = _run_v1_passes if working_set.level.netting == 1 else run_due_netting_passes
    records, reports = run_version(working_set, block, assets, changes_controls)
    _write_queue_state(working_set, records, stored)
    return reports


def _run_v1_passes(
    working_set: WorkingSet,
    block: BlockInput,
    queued_assets: Collection[str],
    changes_controls: bool,
) -> tuple[dict[str, NettingRecord], list[PassReport]]:
    """Run the due passes of netting version 1, which splits the budget evenly among assets."""
    records = {
        asset: _refresh_schedule(working_set, asset, changes_controls) for asset in queued_assets
    }
    reports = []
    assets = _select_assets_for_pass(working_set, records)
    for index, asset in enumerate(assets):
        outcomes_left = block.parameters.block_transactions_max - len(working_set.ended_payments)
        if outcomes_left > 0:
            steps_max = compute_step_budget(block) // len(assets)
            outcomes_max = ceil_div(outcomes_left, len(assets) - index)
            records[asset], report = _run_pass(
                working_set, asset, records[asset], steps_max, outcomes_max
            )
            reports.append(report)
    return records, reports


def _refresh_schedule(working_set: WorkingSet, asset: str, changes_controls: bool) -> NettingRecord:
    """Return an asset's schedule, updated with what has happened in this block."""
    raw_record = working_set.record(netting_key(asset))
    now_ms = working_set.time_ms
    if raw_record is None:
        # An asset whose queues were empty waits behind those that are already due.
        closed_ms = working_set.queues.get_calendar(asset).last_close_ms(now_ms)
        record = NettingRecord(1, (), closed_ms, not_before_ms=now_ms)
    else:
        record = cast("NettingRecord", decode_netting_record(raw_record))
    if asset in working_set.queues.changed_banks:
        record = _summarize_queues(
            working_set, asset, record, working_set.queues.changed_banks[asset]
        )
    elif not changes_controls and not has_debtor_changed(working_set, asset, record.debtors):
        return record
    return replace(record, is_due=True, quiet_rounds=0)


def _summarize_queues(
    working_set: WorkingSet, asset: str, record: NettingRecord, banks: set[int]
) -> NettingRecord:
    rows = [row for row in record.debtors if row.bank not in banks]
    rows += [row for bank in banks for row in working_set.queues.summarize_debtors(bank, asset)]
    return replace(record, debtors=tuple(sorted(rows, key=lambda row: (row.bank, row.account))))


def _select_assets_for_pass(
    working_set: WorkingSet, records: dict[str, NettingRecord]
) -> list[str]:
    """Return the assets that are closing, or else the due one whose pause ended first."""
    now_ms = working_set.time_ms
    closing_assets = []
    due_assets = []
    for asset, record in records.items():
        calendar = working_set.queues.get_calendar(asset)
        close_ms = calendar.last_close_ms(now_ms)
        if close_ms and any(row.oldest_ms < close_ms for row in record.debtors):
            closing_assets.append(asset)
        is_due = record.debtors and record.is_due and record.not_before_ms <= now_ms
        if is_due and calendar.phase_at(now_ms) is not Phase.CLOSED:
            due_assets.append((record.not_before_ms, asset))
    return closing_assets or [asset for _, asset in sorted(due_assets)[:1]]


def _run_pass(
    working_set: WorkingSet, asset: str, record: NettingRecord, steps_max: int, outcomes_max: int
) -> tuple[NettingRecord, PassReport]:
    """Run one pass, and return the asset's new schedule."""
    now_ms = working_set.time_ms
    ended_before = len(working_set.ended_payments)
    close_ms = working_set.queues.get_calendar(asset).last_close_ms(now_ms)
    is_closing = any(row.oldest_ms < close_ms for row in record.debtors)
    netting_pass = NettingPass(working_set, asset, record, steps_max, outcomes_max)
    if not is_closing:
        netting_pass.run_netting(now_ms)
    else:
        if record.closed_ms < close_ms:
            netting_pass.run_netting(close_ms - 1)
        netting_pass.reject_unsettled_at_close(close_ms)
    ended_count = len(working_set.ended_payments) - ended_before
    settled_count = netting_pass.settled_count

    selection = netting_pass.bank_selection
    woken_banks = {row.bank for row in record.debtors if row.wake_ms <= now_ms}
    changed_banks = working_set.queues.changed_banks.get(asset, set())
    stale_banks = (woken_banks | changed_banks).intersection(selection.banks)
    completed_rounds = 1 if selection.ends_round else 0
    quiet_rounds = 0 if ended_count else record.quiet_rounds + completed_rounds
    may_settle_more = not netting_pass.is_final and quiet_rounds < netting_pass.rounds
    pause_ms = IDLE_PAUSE_MS
    if settled_count:
        rewritten_count = sum(row.payments for row in record.debtors if row.bank in stale_banks)
        total_steps = netting_pass.steps + REWRITE_STEPS * rewritten_count
        pause_ms = min(total_steps // STEPS_PER_PAUSE_MS, PAUSE_MS_MAX)

    new_record = replace(
        _summarize_queues(working_set, asset, record, stale_banks),
        closed_ms=close_ms,
        is_due=is_closing or netting_pass.has_backlog or may_settle_more,
        not_before_ms=now_ms + pause_ms,
        next_bank=selection.next_bank,
        round=record.round + completed_rounds,
        quiet_rounds=quiet_rounds,
    )
    report = PassReport(asset, netting_pass.steps, settled_count, ended_count - settled_count)
    return new_record, report


def _write_queue_state(
    working_set: WorkingSet,
    records: Mapping[str, NettingRecord | NettingRecord2],
    stored_assets: tuple[str, ...],
) -> None:
    """Store the changed queues, each asset's schedule, and the list of assets with queues."""
    for asset, banks in working_set.queues.changed_banks.items():
        for bank in sorted(banks):
            entries = working_set.queues.get_entries(bank, asset)
            value = QUEUE_RECORD.encode(QueueRecord(1, entries)) if entries else None
            _write_if_changed(working_set, queue_key(bank, asset), value)
    for asset, record in records.items():
        value = NETTING_RECORD.encode(record) if record.debtors else None
        _write_if_changed(working_set, netting_key(asset), value)
    assets = tuple(asset for asset, record in records.items() if record.debtors)
    if assets != stored_assets:
        value = QUEUED_ASSETS.encode(QueuedAssets(1, assets)) if assets else None
        _write_if_changed(working_set, QUEUED_ASSETS_KEY, value)


def _write_if_changed(working_set: WorkingSet, key: bytes, value: bytes | None) -> None:
    if value != working_set.state.record(key):
        working_set.written_records[key] = value
