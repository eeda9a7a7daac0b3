"""Schedules the netting passes of protocol level 7, and the close of a business day.

After any change, every debtor needs a turn. Each pass serves the debtor that has waited longest,
and as many others as its budget covers. A rotation is complete when no debtor needs a turn. At the
close, passes run without a pause, and only a payment that ends starts a new rotation. No payment
can join them, so the last netting always terminates.
"""

from collections.abc import Collection
from typing import Final

from msgspec.structs import astuple, replace

from tallystick.contracts.queue_book import PassReport, decode_netting_record
from tallystick.contracts.queues.group_pass import GroupPass
from tallystick.contracts.queues.pass_budget import PassBudget
from tallystick.contracts.queues.triggers import has_debtor_changed
from tallystick.contracts.state import BlockInput, WorkingSet
from tallystick.network.proofs.business_calendar import Phase, find_shortened_dates
from tallystick.network.proofs.queue_records import (
    NettingRecord,
    NettingRecord2,
    QueuedDebtor2,
    netting_key,
)

PAUSE_MS_MAX: Final = 1_000
"""The longest pause between two passes, and the pause after a rotation that settled nothing."""

STEPS_PER_PAUSE_MS: Final = 100
"""Any other pause is about ten times the duration of the pass."""


def run_due_netting_passes(
    working_set: WorkingSet, block: BlockInput, assets: Collection[str], changes_controls: bool
) -> tuple[dict[str, NettingRecord2], list[PassReport]]:
    """Run the passes that are due. Return each asset's new schedule, and a report of each pass."""
    records = {asset: _refresh_schedule(working_set, asset, changes_controls) for asset in assets}
    budget = PassBudget.from_parameters(block.parameters)
    steps_left = budget.steps
    reports = []
    for asset in _select_assets_for_pass(working_set, records):
        outcomes_max = block.parameters.block_transactions_max - len(working_set.ended_payments)
        if outcomes_max <= 0 or steps_left < budget.steps // 2:
            break
        netting_pass = GroupPass(
            working_set, asset, records[asset].debtors, steps_left, outcomes_max
        )
        ended_before = len(working_set.ended_payments)
        records[asset] = _run_pass(working_set, asset, records[asset], netting_pass, budget)
        ended_count = len(working_set.ended_payments) - ended_before
        settled_count = netting_pass.settled_count
        unsettled_count = ended_count - settled_count
        reports.append(PassReport(asset, netting_pass.steps, settled_count, unsettled_count))
        steps_left -= netting_pass.steps
    return records, reports


def _refresh_schedule(
    working_set: WorkingSet, asset: str, changes_controls: bool
) -> NettingRecord2:
    """Return an asset's schedule, updated with what has happened in this block."""
    queues = working_set.queues
    raw_record = working_set.record(netting_key(asset))
    calendar = queues.get_calendar(asset)
    close_ms = calendar.last_close_ms(working_set.time_ms)
    if raw_record is None:
        # An asset whose queues were empty waits behind those that are already due.
        record = NettingRecord2(2, (), close_ms, not_before_ms=working_set.time_ms)
    else:
        record = _upgrade_record_format(decode_netting_record(raw_record))
    if asset in queues.calendars:
        dates = find_shortened_dates(queues.get_parent_calendar(asset), calendar)
        heights = dict(record.shortened_days) | dict.fromkeys(dates, working_set.height)
        days = tuple((day.date, heights[day.date]) for day in calendar.days if day.date in heights)
        record = replace(record, shortened_days=days)
    if asset in queues.changed_banks:
        record = _summarize_queues(working_set, asset, record, queues.changed_banks[asset])
    if _is_closing(record, close_ms):
        if record.closing_ms == close_ms:
            return record
        return _reset_turns(replace(record, closing_ms=close_ms))
    has_changed = asset in queues.changed_banks or has_debtor_changed(
        working_set, asset, record.debtors
    )
    return _reset_turns(record) if has_changed or changes_controls else record


def _upgrade_record_format(record: NettingRecord | NettingRecord2) -> NettingRecord2:
    if isinstance(record, NettingRecord2):
        return record
    debtors = tuple(QueuedDebtor2(*astuple(row)) for row in record.debtors)
    return NettingRecord2(2, debtors, record.closed_ms, record.not_before_ms)


def _summarize_queues(
    working_set: WorkingSet, asset: str, record: NettingRecord2, banks: Collection[int]
) -> NettingRecord2:
    """Summarize the queues of `banks` again. A new debtor's turn comes after all the others."""
    rows = [row for row in record.debtors if row.bank not in banks]
    old_rows = {row.account: row for row in record.debtors}
    for bank in banks:
        ordered_debtors = {
            entry.debtor for entry in working_set.queues.get_entries(bank, asset) if entry.priority
        }
        for summary in working_set.queues.summarize_debtors(bank, asset):
            row = old_rows.get(summary.account)
            if row is None:
                row = replace(QueuedDebtor2(*astuple(summary)), last_pass=record.passes)
            rows.append(
                replace(
                    row,
                    payments=summary.payments,
                    oldest_ms=summary.oldest_ms,
                    wake_ms=summary.wake_ms,
                    has_ordered=summary.account in ordered_debtors,
                )
            )
    return replace(record, debtors=tuple(sorted(rows, key=lambda row: (row.bank, row.account))))


def _reset_turns(record: NettingRecord2) -> NettingRecord2:
    return _with_turns_left(record, None)


def _with_turns_left(record: NettingRecord2, turns_left: int | None) -> NettingRecord2:
    debtors = tuple(
        row if row.turns_left == turns_left else replace(row, turns_left=turns_left)
        for row in record.debtors
    )
    return replace(record, debtors=debtors)


def _is_closing(record: NettingRecord2, close_ms: int) -> bool:
    return any(row.oldest_ms < close_ms for row in record.debtors)


def _select_assets_for_pass(
    working_set: WorkingSet, records: dict[str, NettingRecord2]
) -> list[str]:
    """Return the assets that are closing, and one that is due, in the order of their pauses."""
    now_ms = working_set.time_ms
    closing_assets = []
    due_assets = []
    for asset, record in records.items():
        calendar = working_set.queues.get_calendar(asset)
        if _is_closing(record, calendar.last_close_ms(now_ms)):
            closing_assets.append((record.not_before_ms, asset))
        elif (
            record.not_before_ms <= now_ms
            and any(row.turns_left != 0 for row in record.debtors)
            and calendar.phase_at(now_ms) is not Phase.CLOSED
        ):
            due_assets.append((record.not_before_ms, asset))
    first_due = sorted(due_assets)[:1]
    return [asset for _, asset in sorted(closing_assets + first_due)]


def _run_pass(
    working_set: WorkingSet,
    asset: str,
    record: NettingRecord2,
    netting_pass: GroupPass,
    budget: PassBudget,
) -> NettingRecord2:
    """Run one pass, and return the asset's new schedule."""
    now_ms = working_set.time_ms
    calendar = working_set.queues.get_calendar(asset)
    close_ms = calendar.last_close_ms(now_ms)
    is_closing = _is_closing(record, close_ms)
    due_ms = close_ms - 1 if is_closing else now_ms
    waiting_debtors = _list_waiting_debtors(record, close_ms if is_closing else None)
    is_served = True
    if waiting_debtors and not (is_closing and record.closed_ms == close_ms):
        first_account = record.debtors[waiting_debtors[0]].account
        ended_before = len(working_set.ended_payments)
        netting_pass.run_netting(budget, due_ms, waiting_debtors, record.passes + 1)
        is_served = first_account in netting_pass.served_debtors
        debtors = tuple(netting_pass.served_debtors.get(row.account, row) for row in record.debtors)
        record = replace(record, debtors=debtors, passes=record.passes + 1)
        has_ended_payments = len(working_set.ended_payments) > ended_before
        if netting_pass.is_final:
            record = _with_turns_left(record, 0)
        elif has_ended_payments or (netting_pass.has_rechecked and not is_closing):
            record = _reset_turns(record)
    if is_closing and (record.closed_ms == close_ms or not _list_waiting_debtors(record, close_ms)):
        date = calendar.last_closed_day(now_ms).date
        spared_height = dict(record.shortened_days).get(date, 0)
        netting_pass.end_day(close_ms, spared_height)
        record = _reset_turns(replace(record, closed_ms=close_ms))

    woken_banks = {row.bank for row in record.debtors if row.wake_ms <= now_ms}
    stale_banks = (woken_banks & netting_pass.banks_read) | netting_pass.banks_rewritten
    record = _summarize_queues(working_set, asset, record, stale_banks)
    if is_closing and not _is_closing(record, close_ms):
        record = _reset_turns(record)
    if not is_served:
        return record  # another asset used the budget, so this one keeps its place
    pause_ms = _compute_pause_ms(record, netting_pass, is_closing)
    return replace(record, not_before_ms=now_ms + pause_ms)


def _list_waiting_debtors(record: NettingRecord2, close_ms: int | None) -> list[int]:
    """Return the positions of the debtors that need a turn, the longest waiting first."""
    waiting = [
        (row.last_pass, position)
        for position, row in enumerate(record.debtors)
        if row.turns_left != 0 and (close_ms is None or row.oldest_ms < close_ms)
    ]
    return [position for _, position in sorted(waiting)]


def _compute_pause_ms(record: NettingRecord2, netting_pass: GroupPass, is_closing: bool) -> int:
    if is_closing:
        return 0
    if not netting_pass.settled_count and all(row.turns_left == 0 for row in record.debtors):
        return PAUSE_MS_MAX
    return min(1 + netting_pass.steps // STEPS_PER_PAUSE_MS, PAUSE_MS_MAX)
