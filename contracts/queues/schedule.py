"""Decides which netting passes a block runs, and writes the queues back.

This runs last in the block, on the balances that its transactions and expiries have left.
`rotation` has the schedule of level 7. At level 6, a block nets one asset, and only if something
has changed since that asset's last pass. The exception is the close of a business day: every asset
that closes gets its last netting in the same block, and they share the budget.
"""

from collections.abc import Collection, Mapping
from typing import Final, cast

from msgspec.structs import replace

from tallystick.contracts.queue_book import netting_record_in
from tallystick.contracts.queues.netting_pass import NettingPass
from tallystick.contracts.queues.rotation import run_rotation
from tallystick.contracts.queues.triggers import has_debtor_changed, may_change_controls
from tallystick.contracts.state import BlockInput, PassReport, WorkingSet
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


def steps_max_of(block: BlockInput) -> int:
    """Return a block's budget for netting: a quarter of its work limit, at four steps per unit."""
    return max(STEPS_MIN, block.parameters.block_work_max)


def run_passes(working: WorkingSet, block: BlockInput) -> list[PassReport]:
    """Run the passes that are due, and add the payments that they end to `working.ending`."""
    listed = working.record(QUEUED_ASSETS_KEY)
    if listed is None and not working.queues.changed:
        return []
    stored = () if listed is None else QUEUED_ASSETS.decode_own(listed).assets
    assets, changes_controls = (
        sorted({*stored, *working.queues.changed}),
        may_change_controls(block),
    )
    run = _run_first_version if working.level.netting == 1 else run_rotation
    records, reports = run(working, block, assets, changes_controls)
    _write(working, records, stored)
    return reports


def _run_first_version(
    working: WorkingSet, block: BlockInput, queued_assets: Collection[str], changes_controls: bool
) -> tuple[dict[str, NettingRecord], list[PassReport]]:
    records = {asset: _observe(working, asset, changes_controls) for asset in queued_assets}
    reports, assets = [], _assets_to_pass(working, records)
    for served, asset in enumerate(assets):
        room = block.parameters.block_transactions_max - len(working.ending)
        if room > 0:
            budget = steps_max_of(block) // len(assets), -(-room // (len(assets) - served))
            records[asset], report = _run(working, asset, records[asset], *budget)
            reports.append(report)
    return records, reports


def _observe(working: WorkingSet, asset: str, changes_controls: bool) -> NettingRecord:
    """Return an asset's schedule, updated with what has happened in this block."""
    value, now_ms = working.record(netting_key(asset)), working.time_ms
    if value is None:
        # An asset whose queues were empty waits behind those that are already due.
        closed_ms = working.queues.calendar(asset).last_close_ms(now_ms)
        record = NettingRecord(1, (), closed_ms, not_before_ms=now_ms)
    else:
        record = cast("NettingRecord", netting_record_in(value))
    if asset in working.queues.changed:
        record = _summarized(working, asset, record, working.queues.changed[asset])
    elif not changes_controls and not has_debtor_changed(working, asset, record.debtors):
        return record
    return replace(record, is_due=True, quiet_rounds=0)


def _summarized(
    working: WorkingSet, asset: str, record: NettingRecord, banks: set[int]
) -> NettingRecord:
    rows = [row for row in record.debtors if row.bank not in banks]
    rows += [row for bank in banks for row in working.queues.debtors(bank, asset)]
    return replace(record, debtors=tuple(sorted(rows, key=lambda row: (row.bank, row.account))))


def _assets_to_pass(working: WorkingSet, records: dict[str, NettingRecord]) -> list[str]:
    """Return the assets that are closing, or else the due one whose pause ended first."""
    now_ms, closing, due = working.time_ms, [], []
    for asset, record in records.items():
        calendar = working.queues.calendar(asset)
        close_ms = calendar.last_close_ms(now_ms)
        if close_ms and any(row.oldest_ms < close_ms for row in record.debtors):
            closing.append(asset)
        is_due = record.debtors and record.is_due and record.not_before_ms <= now_ms
        if is_due and calendar.phase_at(now_ms) is not Phase.CLOSED:
            due.append((record.not_before_ms, asset))
    return closing or [asset for _, asset in sorted(due)[:1]]


def _run(
    working: WorkingSet, asset: str, record: NettingRecord, steps_max: int, outcomes_max: int
) -> tuple[NettingRecord, PassReport]:
    """Run one pass, and return the asset's new schedule."""
    now_ms, ended_before = working.time_ms, len(working.ending)
    close_ms = working.queues.calendar(asset).last_close_ms(now_ms)
    is_closing = any(row.oldest_ms < close_ms for row in record.debtors)
    run = NettingPass(working, asset, record, steps_max, outcomes_max)
    if not is_closing:
        run.net(now_ms)
    else:
        if record.closed_ms < close_ms:
            run.net(close_ms - 1)
        run.reject_leftovers(close_ms)
    ended = len(working.ending) - ended_before
    woken = {row.bank for row in record.debtors if row.wake_ms <= now_ms}
    stale = (woken | working.queues.changed.get(asset, set())).intersection(run.reading.banks)
    quiet_rounds = 0 if ended else record.quiet_rounds + run.reading.ends_round
    rewritten = sum(row.payments for row in record.debtors if row.bank in stale)
    pause_ms = (run.steps + REWRITE_STEPS * rewritten) // STEPS_PER_PAUSE_MS
    after = replace(
        _summarized(working, asset, record, stale),
        closed_ms=close_ms,
        is_due=is_closing or run.has_backlog or (not run.is_final and quiet_rounds < run.rounds),
        not_before_ms=now_ms + (min(pause_ms, PAUSE_MS_MAX) if run.settled else IDLE_PAUSE_MS),
        next_bank=run.reading.next_bank,
        round=record.round + run.reading.ends_round,
        quiet_rounds=quiet_rounds,
    )
    return after, PassReport(asset, run.steps, run.settled, ended - run.settled)


def _write(
    working: WorkingSet,
    records: Mapping[str, NettingRecord | NettingRecord2],
    stored: tuple[str, ...],
) -> None:
    for asset, banks in working.queues.changed.items():
        for bank in sorted(banks):
            entries = working.queues.entries(bank, asset)
            value = QUEUE_RECORD.encode(QueueRecord(1, entries)) if entries else None
            _put(working, queue_key(bank, asset), value)
    for asset, record in records.items():
        _put(working, netting_key(asset), NETTING_RECORD.encode(record) if record.debtors else None)
    assets = tuple(asset for asset, record in records.items() if record.debtors)
    if assets != stored:
        value = QUEUED_ASSETS.encode(QueuedAssets(1, assets)) if assets else None
        _put(working, QUEUED_ASSETS_KEY, value)


def _put(working: WorkingSet, key: bytes, value: bytes | None) -> None:
    if value != working.state.record(key):
        working.written[key] = value
