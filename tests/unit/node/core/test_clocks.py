"""Tests for validators whose clocks are off by minutes: what the network still settles, and what is
reported to operators.
"""

import pytest
from msgspec.structs import replace

from tallystick.node.core.effects import Answer
from tallystick.node.core.events import ClockSet
from tests.unit.node.core.replica_network import STEADY, ReplicaNetwork

FAST_PARAMETERS = replace(
    STEADY, idle_block_ms=1_000, view_timeout_ms=1_000, view_timeout_ms_max=4_000
)
TEN_MINUTES_MS = 600_000


def make_funded_network() -> ReplicaNetwork:
    replicas = ReplicaNetwork(parameters=FAST_PARAMETERS)
    replicas.submit_one(0, replicas.issue())
    return replicas


def set_clocks(replicas: ReplicaNetwork, ahead_ms: int, *nodes: int) -> None:
    for node in nodes or range(4):
        replicas.deliver_event(node, ClockSet(ahead_ms))


def ledger_ahead_ms(replicas: ReplicaNetwork) -> int:
    return replicas.get_replica(0).ledger.time_ms - replicas.now_ms


def submit_payment(
    replicas: ReplicaNetwork, node: int = 1, within_ms: int = 10_000, valid_ms: int = 60_000
) -> Answer:
    token = replicas.submit(node, replicas.pay(valid_until_ms=replicas.now_ms + valid_ms))
    replicas.advance_time(within_ms)
    responses = replicas.replies.get(token)
    assert responses is not None, "nothing was decided"
    return responses[0]


def test_payments_settle_after_fast_clocks_are_corrected() -> None:
    replicas = make_funded_network()
    set_clocks(replicas, TEN_MINUTES_MS)
    replicas.advance_time(3_000)
    assert ledger_ahead_ms(replicas) > TEN_MINUTES_MS - 1_000
    set_clocks(replicas, 0)
    time_ms = replicas.get_replica(0).ledger.time_ms
    assert submit_payment(replicas, valid_ms=TEN_MINUTES_MS).state == "final"
    assert replicas.get_replica(0).ledger.time_ms == time_ms, (
        "block time stands still until clocks reach it"
    )
    for node in range(4):
        replicas.crash(node)
    replicas.run_until_idle()
    for node in range(4):
        replicas.start(node)
    replicas.run_until_idle()
    assert submit_payment(replicas, valid_ms=TEN_MINUTES_MS).state == "final", (
        "a restart changes nothing"
    )
    replicas.advance_time(TEN_MINUTES_MS)
    assert abs(ledger_ahead_ms(replicas)) <= 1_000
    assert submit_payment(replicas).state == "final"


def test_expired_deadline_error_mentions_clock_skew() -> None:
    replicas = make_funded_network()
    set_clocks(replicas, TEN_MINUTES_MS)
    replicas.advance_time(2_000)
    set_clocks(replicas, 0)
    response = replicas.submit_one(1, replicas.pay())
    assert response.reason is not None
    assert response.reason.code == "PAST_DEADLINE"
    assert "this node's clock is 600 s behind the ledger's time" in response.detail
    assert "2025-11-24 16:10:02 UTC" in response.detail


@pytest.mark.parametrize("by_ms", [TEN_MINUTES_MS, -TEN_MINUTES_MS])
@pytest.mark.parametrize("node", [0, 3])
def test_one_wrong_clock_does_not_stop_payments(node: int, by_ms: int) -> None:
    replicas = make_funded_network()
    set_clocks(replicas, by_ms, node)
    for _ in range(5):
        assert submit_payment(replicas).state == "final"
    assert -3_000 <= ledger_ahead_ms(replicas) <= 0


@pytest.mark.parametrize("by_ms", [TEN_MINUTES_MS, -TEN_MINUTES_MS])
@pytest.mark.parametrize("wrong", [(0, 1), (2, 3), (1, 2, 3), (0, 1, 2, 3)])
def test_network_recovers_once_wrong_clocks_are_fixed(wrong: tuple[int, ...], by_ms: int) -> None:
    replicas = make_funded_network()
    set_clocks(replicas, by_ms, *wrong)
    replicas.submit(0, replicas.pay(valid_until_ms=replicas.now_ms + 60_000))
    replicas.advance_time(30_000)
    set_clocks(replicas, 0)
    ahead_ms = max(0, ledger_ahead_ms(replicas))
    assert submit_payment(replicas, valid_ms=ahead_ms + 60_000).state == "final"


def test_fast_node_clock_does_not_expire_client_payments() -> None:
    replicas = make_funded_network()
    replicas.advance_time(2_000)
    set_clocks(replicas, TEN_MINUTES_MS, 2)
    assert submit_payment(replicas, node=2).state == "final"


def test_clock_skew_alert_is_raised_and_cleared() -> None:
    replicas = make_funded_network()
    replicas.advance_time(3_000)
    assert not replicas.get_node(2).find_traces("alarm")
    for ahead_ms, expected_text in (
        (TEN_MINUTES_MS, "600 s ahead of the ledger's time"),
        (-TEN_MINUTES_MS, "s behind the ledger's time"),
    ):
        set_clocks(replicas, ahead_ms, 2)
        replicas.advance_time(5_000)
        status = replicas.get_replica(2).status()
        assert abs(status.clock_ahead_ms - ahead_ms) <= 2_000
        assert expected_text in str(replicas.get_node(2).find_traces("alarm")[-1].facts["sentence"])
        assert status.clock_alarm is not None
        set_clocks(replicas, 0, 2)
        replicas.advance_time(5_000)
        assert "agrees with the ledger's time again" in str(
            replicas.get_node(2).find_traces("alarm")[-1].facts["sentence"]
        )
        assert replicas.get_replica(2).status().clock_alarm is None
    assert not replicas.get_node(1).find_traces("alarm")


def test_status_times_use_wall_clock() -> None:
    replicas = make_funded_network()
    replicas.crash(3)
    replicas.run_until_idle()
    down_ms = replicas.now_ms
    set_clocks(replicas, TEN_MINUTES_MS, 1)
    assert replicas.get_replica(1).status().peers_down == ((3, down_ms + TEN_MINUTES_MS),)
