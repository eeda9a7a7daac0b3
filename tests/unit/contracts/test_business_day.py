"""Tests impossible calendars, changes to a calendar, and the close of a day."""

from typing import Any

import pytest
from msgspec.structs import replace

from tallystick.network.proofs.business_calendar import NO_CALENDAR, Phase, apply_day_extension
from tallystick.network.proofs.receipts import Cause
from tallystick.network.wire import bounds
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import ExtendDay, ReplaceKeys
from tallystick.network.wire.transactions.codec import decode, encode
from tallystick.network.wire.transactions.queues import BusinessDay
from tallystick.wallet.core.queue_builder import find_calendar_conflict
from tests.unit.contracts.banks import BanksLedger, business_day
from tests.unit.contracts.ledger import HOUR_MS, fake_public_key, make_witnesses, rejection_reason

FIRST, SECOND, THIRD = map(business_day, range(3))


@pytest.mark.parametrize(
    ("days", "message"),
    [
        ([replace(FIRST, date=2024_02_30)], "20240230 is not a date"),
        ([replace(FIRST, open_ms=FIRST.customer_cutoff_ms)], "must open before"),
        ([replace(FIRST, customer_cutoff_ms=FIRST.close_ms)], "the customer cut-off of"),
        ([replace(FIRST, close_ms=FIRST.customer_cutoff_ms)], "the interbank cut-off of"),
        ([BusinessDay(FIRST.date, 1, 2, 3, FIRST.close_ms // 1_000)], "in milliseconds"),
        ([SECOND, FIRST], "in ascending order"),
        ([FIRST, FIRST], "each date once"),
        ([FIRST, replace(SECOND, open_ms=FIRST.close_ms - 1)], "opens before"),
    ],
)
def test_invalid_calendar_is_refused_with_reason(days: list[BusinessDay], message: str) -> None:
    assert message in (BanksLedger([]).build_set_calendar(*days).find_field_error() or "")


def test_longest_calendar_fits_transaction_and_record() -> None:
    banks = BanksLedger([])
    banks.execute(banks.build_set_calendar(FIRST, SECOND))
    longest = banks.build_set_calendar(*map(business_day, range(2, 2 + bounds.CALENDAR_DAYS_MAX)))
    assert (
        decode(encode(replace(longest, witnesses=make_witnesses(*"0123456789")))).find_field_error()
        is None
    )
    banks.execute(longest, at_ms=SECOND.open_ms)
    assert len(banks.calendar().days) == 2 + bounds.CALENDAR_DAYS_MAX


def test_calendar_applies_from_first_open_to_last_close() -> None:
    banks = BanksLedger([])
    banks.execute(banks.build_set_calendar(FIRST, SECOND))
    instants = FIRST.open_ms, FIRST.customer_cutoff_ms, FIRST.interbank_cutoff_ms, FIRST.close_ms
    phases = [banks.calendar().phase_at(time_ms) for time_ms in (FIRST.open_ms - 1, *instants)]
    assert phases == list(Phase)
    assert banks.calendar().phase_at(SECOND.close_ms) is Phase.CONTINUOUS
    banks.execute(banks.build_set_calendar(THIRD), at_ms=SECOND.close_ms)
    assert banks.calendar().phase_at(THIRD.open_ms - 1) is Phase.CONTINUOUS


def test_change_keeps_open_day_and_cannot_reopen_closed_day() -> None:
    banks = BanksLedger([])
    banks.execute(banks.build_set_calendar(FIRST, SECOND))
    banks.execute(banks.build_set_calendar(THIRD), at_ms=FIRST.open_ms)
    assert banks.calendar().days == (FIRST, THIRD)
    reopening = banks.build_set_calendar(replace(SECOND, date=FIRST.date))
    assert (
        rejection_reason(banks.execute(reopening, at_ms=FIRST.close_ms)[0])
        is RejectReason.CALENDAR_CONFLICT
    )
    banks.execute(banks.build_set_calendar(SECOND))
    assert banks.calendar().phase_at(banks.ledger.time_ms) is Phase.CLOSED
    banks.execute(banks.build_set_calendar())
    assert banks.calendar().phase_at(banks.ledger.time_ms) is Phase.CONTINUOUS


def test_business_day_cannot_exceed_14_days() -> None:
    """An open day cannot be shortened, and no later day can be set until it has closed."""
    banks, distant_day = BanksLedger([]), business_day(400)
    endless = replace(distant_day, open_ms=1)
    assert (
        rejection_reason(banks.execute(banks.build_set_calendar(endless))[0])
        is RejectReason.CALENDAR_CONFLICT
    )
    assert "14 days" in (
        find_calendar_conflict(NO_CALENDAR, (endless,), banks.ledger.time_ms) or ""
    )
    longest = replace(distant_day, open_ms=distant_day.close_ms - 14 * 24 * HOUR_MS)
    for day, is_set in ((replace(longest, open_ms=longest.open_ms - 1), False), (longest, True)):
        banks.execute(banks.build_set_calendar(day))
        assert (day in banks.calendar().days) is is_set


def build_extension(
    banks: BanksLedger, day: BusinessDay, *signers: str, **overrides: int
) -> ExtendDay:
    names = "date", "customer_cutoff_ms", "interbank_cutoff_ms", "close_ms"
    fields: dict[str, Any] = {name: getattr(day, name) for name in names} | overrides
    return banks.ledger.says(ExtendDay, banks.central, *signers, asset="USD", **fields)


def test_extending_business_day_with_two_keys_delays_next_opening() -> None:
    banks = BanksLedger([], level=6)  # later levels do not trust new keys at once
    close_ms = SECOND.open_ms + HOUR_MS
    keys = tuple(sorted(map(fake_public_key, "xy")))
    rekey = banks.ledger.says(
        ReplaceKeys, banks.central, "cb", holder=banks.central, keys=keys, threshold=2
    )
    banks.execute(banks.build_set_calendar(FIRST, SECOND), rekey)
    old_calendar = banks.calendar()
    banks.execute(
        build_extension(banks, FIRST, "x", "y", close_ms=close_ms), at_ms=FIRST.close_ms - 1
    )
    extended = replace(FIRST, close_ms=close_ms), replace(SECOND, open_ms=close_ms)
    assert banks.calendar().days == extended
    for transaction, time_ms in (
        (build_extension(banks, FIRST, close_ms=close_ms), FIRST.close_ms),
        (build_extension(banks, FIRST, close_ms=FIRST.close_ms - 1), FIRST.open_ms),
        (build_extension(banks, FIRST, close_ms=SECOND.customer_cutoff_ms), FIRST.open_ms),
        (build_extension(banks, THIRD), FIRST.open_ms),
    ):
        assert apply_day_extension(old_calendar, transaction, time_ms) is None


def test_final_netting_runs_in_same_block_for_all_closing_assets() -> None:
    banks, day = BanksLedger([0, 0]), replace(FIRST, interbank_cutoff_ms=FIRST.close_ms)
    banks.execute(banks.build_set_calendar(day), banks.build_set_calendar(day, asset="EUR"))
    banks.execute(banks.pays(0, 1, 9), banks.pays(0, 1, 9, "EUR"), at_ms=day.close_ms - 3)
    banks.execute(after_ms=1)
    assert not banks.execute_for_settled_ids(
        banks.pays(1, 0, 9), banks.pays(1, 0, 9, "EUR"), after_ms=1
    )
    assert len(banks.execute_for_settled_ids(after_ms=1)) == 4


def test_remaining_queued_payments_are_rejected_after_day_close() -> None:
    banks = BanksLedger([0, 0], block_transactions_max=4)
    banks.execute(banks.build_set_calendar(FIRST, replace(SECOND, open_ms=FIRST.close_ms)))
    for _ in range(3):
        banks.execute(*(banks.pays(0, 1, 5) for _ in range(3)))
    new_payment = banks.pays(0, 1, 7)
    blocks = [
        banks.execute(new_payment, at_ms=FIRST.close_ms)[1:],
        banks.execute(banks.build_funding(0, 50))[1:],
    ]
    blocks.append(banks.execute(after_ms=1))
    causes = [[outcome.cause for outcome in block] for block in blocks]
    assert causes == [[Cause.DAY_CLOSED] * count for count in (4, 4, 1)]
    assert banks.execute_for_settled_ids() == [new_payment.id]
