"""Bounds on recovery times, in virtual milliseconds, with the default parameters of genesis.

`tests/e2e/test_faults.py` and `test_members.py` run the same faults with real processes, where
timing depends on the machine. Each scenario is paired with a defect that exceeds a bound.
"""

from collections.abc import Callable
from dataclasses import replace
from functools import partial

import pytest

from tallystick.consensus.pbft.view_timer import Synchronizer
from tallystick.consensus.raft.election_timer import ElectionClock
from tallystick.network.wire.genesis import Parameters
from tests.more import first_of
from tests.sim.changes import MemberChange
from tests.sim.hosts import Host
from tests.sim.plan import FAIR, Engine
from tests.sim.recovery import SPARE, Cluster

Start = Callable[..., Cluster]
Times = dict[str, int]

FAULT_MS = 3_000


def stopped_leader(start: Start) -> Times:
    """SIGSTOP: the connections stay open, so only a timeout reveals the fault."""
    cluster = start()
    leader = cluster.leader
    cluster.avoided = {leader.name}
    cluster.world.pause(leader.name, FAULT_MS)
    return recovery_without(cluster, leader)


def isolated_leader(start: Start) -> Times:
    cluster = start()
    leader, world = cluster.leader, cluster.world
    cluster.avoided = {leader.name}
    world.cut(world.net.isolate(leader.node, world.nodes), noticed=False, for_ms=FAULT_MS)
    return recovery_without(cluster, leader)


def full_disk(start: Start) -> Times:
    """The leader halts, and its peers see its connections close."""
    cluster = start()
    leader = cluster.leader
    cluster.avoided = {leader.name}
    cluster.world.fill_disk(leader.name, FAULT_MS, back_after_ms=FAULT_MS)
    times = recovery_without(cluster, leader)
    assert cluster.world.halts == 1
    return times


def recovery_without(cluster: Cluster, absent: Host) -> Times:
    """Measure the outage while a validator is absent for `FAULT_MS`, and then its return."""
    first = len(cluster.payments)
    cluster.run(FAULT_MS)
    during = cluster.payments[first:]
    rejoin_ms = cluster.rejoin_ms(absent)
    cluster.avoided = set()
    afterwards_ms = cluster.longest_wait_ms(1_500)
    return {
        "outage": cluster.wait_until_final(during),
        "rejoin": rejoin_ms,
        "afterwards": afterwards_ms,
    }


def two_halves(start: Start) -> Times:
    """Neither half has a quorum. Times are counted from the moment when the partition heals."""
    cluster = start()
    world, first = cluster.world, len(cluster.payments)
    pairs = {(a, b) for a in world.nodes for b in world.nodes if (a < 2) != (b < 2)}
    world.cut(pairs, noticed=False, for_ms=5_000)
    cluster.run(5_000)
    during = cluster.payments[first:]
    assert all(each.final_ms is None for each in during)
    healed_ms = world.now_ms
    backlog_ms = cluster.wait_until_final(during, since_ms=healed_ms)
    first_ms = min(each.final_ms or world.now_ms for each in cluster.payments[first:])
    return {"outage": first_ms - healed_ms, "backlog": backlog_ms}


def slow_network(start: Start) -> Times:
    """Every message takes 30 ms longer."""
    cluster = start()
    views = cluster.views
    cluster.world.net.weather = replace(FAIR, delay_ms_min=FAIR.delay_ms_min + 30)
    latency_ms = cluster.longest_wait_ms(FAULT_MS)
    return {"latency": latency_ms, "view changes": max(cluster.views) - max(views)}


def crash_after_replacement(start: Start) -> Times:
    """A spare replaces a lost validator. Then another one crashes, so the quorum needs the
    spare.
    """
    change = MemberChange(300, "spare", "anybody", True, False, (), "follows", (SPARE,), bank=1)
    cluster = start(changes=(change,))
    cluster.run(2_000)
    assert cluster.world.epochs.epoch == 1
    spare = f"node-{SPARE}"
    assert spare in cluster.validators
    victim = cluster.world.host("node-0") if cluster.leader.name == spare else cluster.leader
    cluster.world.crash(victim, None)
    return {"outage": cluster.longest_wait_ms(2_000)}


Scenario = Callable[[Start], Times]
ENGINES: tuple[Engine, ...] = ("pbft", "raft")
RETURN: Times = {"rejoin": 300, "afterwards": 200}

BOUNDS: dict[Scenario, Times] = {
    # One view timeout (1 s), and one view change or election.
    stopped_leader: {"outage": 1_100, **RETURN},
    isolated_leader: {"outage": 1_100, **RETURN},
    # A closed connection shortens the wait to a third of the view timeout.
    full_disk: {"outage": 450, **RETURN},
    crash_after_replacement: {"outage": 450},
    # No validator is told that the partition has healed: view changes are resent every 500 ms.
    two_halves: {"outage": 600, "backlog": 2_100},
    # Forwarding and consensus take a few message delays; no timeout may fire.
    slow_network: {"latency": 300, "view changes": 0},
}
RAFT_BOUNDS: dict[Scenario, Times] = BOUNDS | {
    # The election timeout has backed off during the partition.
    two_halves: {"outage": 2_500, "backlog": 3_100},
}


def exceeded(scenario: Scenario, engine: Engine, seed: int, parameters: Parameters) -> Times:
    """Run a scenario, and return the measurements that exceed their bounds."""
    times = scenario(partial(Cluster, engine, seed, parameters))
    bounds = (RAFT_BOUNDS if engine == "raft" else BOUNDS)[scenario]
    assert times.keys() == bounds.keys()
    return {name: value for name, value in times.items() if value > bounds[name]}


@pytest.mark.parametrize("seed", first_of(range(1, 7), 1))
@pytest.mark.parametrize("engine", ENGINES)
@pytest.mark.parametrize("scenario", BOUNDS)
def test_the_network_recovers_within_its_bounds(
    scenario: Scenario, engine: Engine, seed: int
) -> None:
    assert exceeded(scenario, engine, seed, Parameters()) == {}


@pytest.mark.parametrize("engine", ENGINES)
@pytest.mark.parametrize(
    ("scenario", "view_timeout_ms", "measurement"),
    [
        (stopped_leader, 2_500, "outage"),
        (isolated_leader, 2_500, "outage"),
        (slow_network, 20, "view changes"),
    ],
)
def test_a_wrong_timeout_exceeds_a_bound(
    scenario: Scenario, view_timeout_ms: int, measurement: str, engine: Engine
) -> None:
    assert measurement in exceeded(scenario, engine, 1, Parameters(view_timeout_ms=view_timeout_ms))


@pytest.mark.parametrize("engine", ENGINES)
@pytest.mark.parametrize("scenario", [full_disk, crash_after_replacement])
def test_ignoring_a_closed_connection_exceeds_a_bound(
    scenario: Scenario, engine: Engine, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Synchronizer, "suspect", lambda *_: None)
    monkeypatch.setattr(ElectionClock, "lost_leader", lambda *_: None)
    assert "outage" in exceeded(scenario, engine, 1, Parameters())


@pytest.mark.parametrize("engine", ENGINES)
def test_rare_retries_exceed_the_bound_after_a_partition(
    engine: Engine, monkeypatch: pytest.MonkeyPatch
) -> None:
    def retry_late(clock: ElectionClock, now_ms: int) -> None:
        clock.deadline_ms = now_ms + 8_000

    monkeypatch.setattr(Synchronizer, "resend_ms", 8_000)
    monkeypatch.setattr(ElectionClock, "retry", retry_late)
    assert "outage" in exceeded(two_halves, engine, 1, Parameters())
