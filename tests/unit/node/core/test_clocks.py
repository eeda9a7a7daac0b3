"""Tests for validators whose clocks are off by minutes: what the network still settles, and what is
reported to operators.
"""

import pytest
from msgspec.structs import replace

from tallystick.node.core.effects import Answer
from tallystick.node.core.events import ClockSet
from tests.unit.node.core.lab import STEADY, Lab

LIVELY = replace(STEADY, idle_block_ms=1_000, view_timeout_ms=1_000, view_timeout_ms_max=4_000)
MINUTES_MS = 600_000


def lab_with_money() -> Lab:
    lab = Lab(parameters=LIVELY)
    lab.answer(0, lab.issue())
    return lab


def set_clocks(lab: Lab, ahead_ms: int, *nodes: int) -> None:
    for node in nodes or range(4):
        lab.hear(node, ClockSet(ahead_ms))


def ledger_ahead_ms(lab: Lab) -> int:
    return lab.core(0).ledger.time_ms - lab.now_ms


def settles(lab: Lab, node: int = 1, within_ms: int = 10_000, valid_ms: int = 60_000) -> Answer:
    token = lab.submit(node, lab.pay(valid_until_ms=lab.now_ms + valid_ms))
    lab.pass_time(within_ms)
    answers = lab.told.get(token)
    assert answers is not None, "nothing was decided"
    return answers[0]


def test_after_all_clocks_were_ahead_and_are_put_right_payments_settle_at_once() -> None:
    lab = lab_with_money()
    set_clocks(lab, MINUTES_MS)
    lab.pass_time(3_000)
    assert ledger_ahead_ms(lab) > MINUTES_MS - 1_000
    set_clocks(lab, 0)
    time_ms = lab.core(0).ledger.time_ms
    assert settles(lab, valid_ms=MINUTES_MS).state == "final"
    assert lab.core(0).ledger.time_ms == time_ms, "block time stands still until clocks reach it"
    for node in range(4):
        lab.crash(node)
    lab.settle()
    for node in range(4):
        lab.start(node)
    lab.settle()
    assert settles(lab, valid_ms=MINUTES_MS).state == "final", "a restart changes nothing"
    lab.pass_time(MINUTES_MS)
    assert abs(ledger_ahead_ms(lab)) <= 1_000
    assert settles(lab).state == "final"


def test_a_payment_that_ends_before_block_time_is_refused_with_the_clocks_as_the_reason() -> None:
    lab = lab_with_money()
    set_clocks(lab, MINUTES_MS)
    lab.pass_time(2_000)
    set_clocks(lab, 0)
    refused = lab.answer(1, lab.pay())
    assert refused.reason is not None
    assert refused.reason.code == "PAST_DEADLINE"
    assert "this node's clock is 600 s behind the ledger's time" in refused.detail
    assert "2025-11-24 16:10:02 UTC" in refused.detail


@pytest.mark.parametrize("by_ms", [MINUTES_MS, -MINUTES_MS])
@pytest.mark.parametrize("node", [0, 3])
def test_one_wrong_clock_stops_nobody(node: int, by_ms: int) -> None:
    lab = lab_with_money()
    set_clocks(lab, by_ms, node)
    for _ in range(5):
        assert settles(lab).state == "final"
    assert -3_000 <= ledger_ahead_ms(lab) <= 0


@pytest.mark.parametrize("by_ms", [MINUTES_MS, -MINUTES_MS])
@pytest.mark.parametrize("wrong", [(0, 1), (2, 3), (1, 2, 3), (0, 1, 2, 3)])
def test_many_wrong_clocks_stop_the_network_no_longer_than_they_are_wrong(
    wrong: tuple[int, ...], by_ms: int
) -> None:
    lab = lab_with_money()
    set_clocks(lab, by_ms, *wrong)
    lab.submit(0, lab.pay(valid_until_ms=lab.now_ms + 60_000))
    lab.pass_time(30_000)
    set_clocks(lab, 0)
    ahead_ms = max(0, ledger_ahead_ms(lab))
    assert settles(lab, valid_ms=ahead_ms + 60_000).state == "final"


def test_a_clock_ahead_at_one_member_makes_none_of_its_clients_late() -> None:
    lab = lab_with_money()
    lab.pass_time(2_000)
    set_clocks(lab, MINUTES_MS, 2)
    assert settles(lab, node=2).state == "final"


def test_people_hear_when_a_clock_leaves_block_time_and_when_it_is_back() -> None:
    lab = lab_with_money()
    lab.pass_time(3_000)
    assert not lab.box(2).notes("alarm")
    for ahead_ms, words in (
        (MINUTES_MS, "600 s ahead of the ledger's time"),
        (-MINUTES_MS, "s behind the ledger's time"),
    ):
        set_clocks(lab, ahead_ms, 2)
        lab.pass_time(5_000)
        status = lab.core(2).status()
        assert abs(status.clock_ahead_ms - ahead_ms) <= 2_000
        assert words in str(lab.box(2).notes("alarm")[-1].facts["sentence"])
        assert status.clock_alarm is not None
        set_clocks(lab, 0, 2)
        lab.pass_time(5_000)
        assert "agrees with the ledger's time again" in str(
            lab.box(2).notes("alarm")[-1].facts["sentence"]
        )
        assert lab.core(2).status().clock_alarm is None
    assert not lab.box(1).notes("alarm")


def test_moments_in_the_status_are_told_by_the_clock_that_people_see() -> None:
    lab = lab_with_money()
    lab.crash(3)
    lab.settle()
    down_ms = lab.now_ms
    set_clocks(lab, MINUTES_MS, 1)
    assert lab.core(1).status().peers_down == ((3, down_ms + MINUTES_MS),)
