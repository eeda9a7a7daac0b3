"""Tests impossible calendars, changes to a calendar, and the close of a day."""

from typing import Any

import pytest
from msgspec.structs import replace

from tallystick.network.proofs.business_calendar import NO_CALENDAR, Phase, with_extension
from tallystick.network.proofs.receipts import Cause
from tallystick.network.wire import bounds
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import ExtendDay, ReplaceKeys
from tallystick.network.wire.transactions.codec import decode, encode
from tallystick.network.wire.transactions.field_checks import field_fault
from tallystick.network.wire.transactions.queues import BusinessDay
from tallystick.wallet.core.queue_builder import calendar_conflict
from tests.unit.contracts.banks import Banks, business_day
from tests.unit.contracts.ledger import HOUR_MS, key_of, reason_of, signed_by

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
def test_an_impossible_calendar_is_refused_with_its_cause(
    days: list[BusinessDay], message: str
) -> None:
    assert message in (field_fault(Banks([]).sets_calendar(*days)) or "")


def test_the_longest_calendar_fits_into_a_transaction_and_a_record() -> None:
    banks = Banks([])
    banks.play(banks.sets_calendar(FIRST, SECOND))
    longest = banks.sets_calendar(*map(business_day, range(2, 2 + bounds.CALENDAR_DAYS_MAX)))
    assert field_fault(decode(encode(replace(longest, witnesses=signed_by(*"0123456789"))))) is None
    banks.play(longest, at_ms=SECOND.open_ms)
    assert len(banks.calendar().days) == 2 + bounds.CALENDAR_DAYS_MAX


def test_a_calendar_is_in_force_only_from_its_first_opening_to_its_last_close() -> None:
    banks = Banks([])
    banks.play(banks.sets_calendar(FIRST, SECOND))
    instants = FIRST.open_ms, FIRST.customer_cutoff_ms, FIRST.interbank_cutoff_ms, FIRST.close_ms
    phases = [banks.calendar().phase_at(each) for each in (FIRST.open_ms - 1, *instants)]
    assert phases == list(Phase)
    assert banks.calendar().phase_at(SECOND.close_ms) is Phase.CONTINUOUS
    banks.play(banks.sets_calendar(THIRD), at_ms=SECOND.close_ms)
    assert banks.calendar().phase_at(THIRD.open_ms - 1) is Phase.CONTINUOUS


def test_a_change_keeps_the_open_day_and_cannot_reopen_a_closed_one() -> None:
    banks = Banks([])
    banks.play(banks.sets_calendar(FIRST, SECOND))
    banks.play(banks.sets_calendar(THIRD), at_ms=FIRST.open_ms)
    assert banks.calendar().days == (FIRST, THIRD)
    again = banks.sets_calendar(replace(SECOND, date=FIRST.date))
    assert reason_of(banks.play(again, at_ms=FIRST.close_ms)[0]) is RejectReason.CALENDAR_CONFLICT
    banks.play(banks.sets_calendar(SECOND))
    assert banks.calendar().phase_at(banks.ledger.time_ms) is Phase.CLOSED
    banks.play(banks.sets_calendar())
    assert banks.calendar().phase_at(banks.ledger.time_ms) is Phase.CONTINUOUS


def test_one_key_cannot_open_a_day_that_would_take_months_to_close() -> None:
    """An open day cannot be shortened, and no later day can be set until it has closed."""
    banks, far = Banks([]), business_day(400)
    endless = replace(far, open_ms=1)
    assert reason_of(banks.play(banks.sets_calendar(endless))[0]) is RejectReason.CALENDAR_CONFLICT
    assert "14 days" in (calendar_conflict(NO_CALENDAR, (endless,), banks.ledger.time_ms) or "")
    longest = replace(far, open_ms=far.close_ms - 14 * 24 * HOUR_MS)
    for day, is_set in ((replace(longest, open_ms=longest.open_ms - 1), False), (longest, True)):
        banks.play(banks.sets_calendar(day))
        assert (day in banks.calendar().days) is is_set


def extension(banks: Banks, day: BusinessDay, *signers: str, **later: int) -> ExtendDay:
    names = "date", "customer_cutoff_ms", "interbank_cutoff_ms", "close_ms"
    fields: dict[str, Any] = {name: getattr(day, name) for name in names} | later
    return banks.ledger.says(ExtendDay, banks.central, *signers, asset="USD", **fields)


def test_two_keys_extend_a_day_and_the_next_one_opens_later() -> None:
    banks, close_ms = Banks([]), SECOND.open_ms + HOUR_MS
    keys = tuple(sorted(map(key_of, "xy")))
    rekey = banks.ledger.says(ReplaceKeys, banks.central, "cb", holder=banks.central, keys=keys, threshold=2)  # fmt: skip
    banks.play(banks.sets_calendar(FIRST, SECOND), rekey)
    before = banks.calendar()
    banks.play(extension(banks, FIRST, "x", "y", close_ms=close_ms), at_ms=FIRST.close_ms - 1)
    extended = replace(FIRST, close_ms=close_ms), replace(SECOND, open_ms=close_ms)
    assert banks.calendar().days == extended
    for wish, time_ms in (
        (extension(banks, FIRST, close_ms=close_ms), FIRST.close_ms),
        (extension(banks, FIRST, close_ms=FIRST.close_ms - 1), FIRST.open_ms),
        (extension(banks, FIRST, close_ms=SECOND.customer_cutoff_ms), FIRST.open_ms),
        (extension(banks, THIRD), FIRST.open_ms),
    ):
        assert with_extension(before, wish, time_ms) is None


def test_every_closing_asset_gets_its_last_netting_in_the_same_block_despite_a_pause() -> None:
    banks, day = Banks([0, 0]), replace(FIRST, interbank_cutoff_ms=FIRST.close_ms)
    banks.play(banks.sets_calendar(day), banks.sets_calendar(day, asset="EUR"))
    banks.play(banks.pays(0, 1, 9), banks.pays(0, 1, 9, "EUR"), at_ms=day.close_ms - 3)
    banks.play(after_ms=1)
    assert not banks.settled_by(banks.pays(1, 0, 9), banks.pays(1, 0, 9, "EUR"), after_ms=1)
    assert len(banks.settled_by(after_ms=1)) == 4


def test_leftovers_are_rejected_over_several_blocks_while_the_next_day_runs() -> None:
    banks = Banks([0, 0], block_transactions_max=4)
    banks.play(banks.sets_calendar(FIRST, replace(SECOND, open_ms=FIRST.close_ms)))
    for _ in range(3):
        banks.play(*(banks.pays(0, 1, 5) for _ in range(3)))
    new = banks.pays(0, 1, 7)
    blocks = [banks.play(new, at_ms=FIRST.close_ms)[1:], banks.play(banks.funds(0, 50))[1:]]
    blocks.append(banks.play(after_ms=1))
    causes = [[each.cause for each in block] for block in blocks]
    assert causes == [[Cause.DAY_CLOSED] * count for count in (4, 4, 1)]
    assert banks.settled_by() == [new.id]
