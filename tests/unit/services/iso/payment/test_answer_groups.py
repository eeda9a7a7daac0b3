"""The banks' answers to a batch go on in few groups, and none waits long, in virtual time."""

import asyncio
import random
from types import SimpleNamespace

import pytest

from tallystick.services.iso.payment.answer_groups import AnswerCollector, Answers
from tallystick.services.iso.scheduler import GROUP_WAIT_S_MAX, SILENCE_S_MIN
from tests.shell.virtual_time import START_MS, VirtualLoop, run_until_complete

USUAL_S = [0.05 - 0.001 * bank for bank in range(30)]


def collect(delays_s, deadline_ms=0, failing_bank=None, groups=None):
    """Return each group's time and banks. The ledger takes a minute for each."""
    loop, groups = VirtualLoop(), [] if groups is None else groups

    async def answer(bank):
        await asyncio.sleep(delays_s[bank])
        if bank == failing_bank:
            raise LookupError
        terms = SimpleNamespace(deadline_ms=deadline_ms)
        yield Answers([SimpleNamespace(row=SimpleNamespace(number=bank), terms=terms)])

    async def proceed(answers):
        started_s = round(loop.time(), 4)
        await asyncio.sleep(60)
        groups.append((started_s, [payment.row.number for payment in answers.payments]))

    async def run():
        await AnswerCollector([*map(answer, range(len(delays_s)))], loop.now_ms).run(proceed)

    run_until_complete(run(), loop)
    return groups


@pytest.mark.parametrize("count", [1, 30])
def test_group_starts_with_the_last_answer_in_the_order_of_the_payments(count):
    assert collect(USUAL_S[:count]) == [(0.05, [*range(count)])]


@pytest.mark.parametrize("late_s", [0.2, 3_600])
def test_late_bank_costs_the_others_one_silence(late_s):
    assert collect([*USUAL_S, late_s]) == [(0.05 + SILENCE_S_MIN, [*range(30)]), (late_s, [30])]


def test_error_of_one_bank_is_raised_after_the_others_are_paid():
    with pytest.raises(LookupError):
        collect(USUAL_S, failing_bank=29, groups=(groups := []))
    assert groups == [(0.05, [*range(29)])]


def test_instant_payment_keeps_the_time_that_it_needs_to_settle():
    assert collect([7.0, 7.3], START_MS + 8_000) == [(7.05, [0]), (7.3, [1])]


@pytest.mark.parametrize("seed", range(5))
def test_each_answer_is_in_one_group_within_the_longest_wait(seed):
    rng = random.Random(seed)
    delays_s = [rng.uniform(0.3, 2.0) for _ in range(100)]
    groups = collect(delays_s)
    assert len(groups) <= 5
    assert sorted(bank for _, banks in groups for bank in banks) == [*range(100)]
    waits_s = [started_s - delays_s[bank] for started_s, banks in groups for bank in banks]
    assert max(waits_s) == pytest.approx(GROUP_WAIT_S_MAX, abs=0.001)
