"""Bounds on recovery times, in virtual milliseconds, with the default parameters of genesis.

`tests/e2e/consensus` runs the same faults with real processes, where timing depends on the machine.
Each scenario is paired with a defect that exceeds a bound.
"""

from collections.abc import Callable
from dataclasses import replace
from functools import partial

import pytest

from tallystick.consensus.pbft.view_timer import ViewTimer
from tallystick.consensus.raft.election_timer import ElectionTimer
from tallystick.network.wire.genesis import Parameters
from tests.selection import mark_long_after
from tests.sim.hosts import Host
from tests.sim.member_change_plan import MemberChange
from tests.sim.plan import IDEAL_CONDITIONS, Engine
from tests.sim.recovery import SPARE, Cluster

ClusterFactory = Callable[..., Cluster]
Times = dict[str, int]

FAULT_MS = 3_000


def measure_stopped_leader(start_cluster: ClusterFactory) -> Times:
    """SIGSTOP: the connections stay open, so only a timeout reveals the fault."""
    cluster = start_cluster()
    leader = cluster.leader
    cluster.avoided = {leader.name}
    cluster.world.pause(leader.name, FAULT_MS)
    return measure_recovery_without(cluster, leader)


def measure_isolated_leader(start_cluster: ClusterFactory) -> Times:
    cluster = start_cluster()
    leader, world = cluster.leader, cluster.world
    cluster.avoided = {leader.name}
    world.cut_links(
        world.net.isolation_links(leader.node, world.nodes), noticed=False, for_ms=FAULT_MS
    )
    return measure_recovery_without(cluster, leader)


def measure_full_disk(start_cluster: ClusterFactory) -> Times:
    """The leader halts, and its peers see its connections close."""
    cluster = start_cluster()
    leader = cluster.leader
    cluster.avoided = {leader.name}
    cluster.world.fill_disk(leader.name, FAULT_MS, back_after_ms=FAULT_MS)
    times = measure_recovery_without(cluster, leader)
    assert cluster.world.halts == 1
    return times


def measure_recovery_without(cluster: Cluster, absent: Host) -> Times:
    """Measure the outage while a validator is absent for `ERROR_RETRY_MS`, and then its return."""
    first_index = len(cluster.payments)
    cluster.run(FAULT_MS)
    affected_payments = cluster.payments[first_index:]
    rejoin_ms = cluster.measure_rejoin_ms(absent)
    cluster.avoided = set()
    afterwards_ms = cluster.measure_max_latency_ms(1_500)
    return {
        "outage": cluster.wait_until_final(affected_payments),
        "rejoin": rejoin_ms,
        "afterwards": afterwards_ms,
    }


def measure_even_partition(start_cluster: ClusterFactory) -> Times:
    """Neither half has a quorum. Times are counted from the moment when the partition heals."""
    cluster = start_cluster()
    world, first_index = cluster.world, len(cluster.payments)
    pairs = {(a, b) for a in world.nodes for b in world.nodes if (a < 2) != (b < 2)}
    world.cut_links(pairs, noticed=False, for_ms=5_000)
    cluster.run(5_000)
    affected_payments = cluster.payments[first_index:]
    assert all(payment.final_ms is None for payment in affected_payments)
    healed_ms = world.now_ms
    backlog_ms = cluster.wait_until_final(affected_payments, since_ms=healed_ms)
    first_ms = min(payment.final_ms or world.now_ms for payment in cluster.payments[first_index:])
    return {"outage": first_ms - healed_ms, "backlog": backlog_ms}


def measure_slow_network(start_cluster: ClusterFactory) -> Times:
    """Every message takes 30 ms longer."""
    cluster = start_cluster()
    views = cluster.views
    cluster.world.net.conditions = replace(
        IDEAL_CONDITIONS, delay_ms_min=IDEAL_CONDITIONS.delay_ms_min + 30
    )
    latency_ms = cluster.measure_max_latency_ms(FAULT_MS)
    return {"latency": latency_ms, "view changes": max(cluster.views) - max(views)}


def measure_crash_after_replacement(start_cluster: ClusterFactory) -> Times:
    """A spare replaces a lost validator. Then another one crashes, so the quorum needs the
    spare.
    """
    change = MemberChange(300, "spare", "anybody", True, False, (), "follows", (SPARE,), bank=1)
    cluster = start_cluster(changes=(change,))
    cluster.run(2_000)
    assert cluster.world.epochs.epoch == 1
    spare = f"node-{SPARE}"
    assert spare in cluster.validators
    victim = cluster.world.get_host("node-0") if cluster.leader.name == spare else cluster.leader
    cluster.world.crash(victim, None)
    return {"outage": cluster.measure_max_latency_ms(2_000)}


Scenario = Callable[[ClusterFactory], Times]
ENGINES: tuple[Engine, ...] = ("pbft", "raft")
RETURN: Times = {"rejoin": 300, "afterwards": 200}

BOUNDS: dict[Scenario, Times] = {
    # One view timeout (1 s), and one view change or election.
    measure_stopped_leader: {"outage": 1_100, **RETURN},
    measure_isolated_leader: {"outage": 1_100, **RETURN},
    # A closed connection shortens the wait to a third of the view timeout.
    measure_full_disk: {"outage": 450, **RETURN},
    measure_crash_after_replacement: {"outage": 450},
    # No validator is told that the partition has healed: view changes are resent every 500 ms.
    measure_even_partition: {"outage": 600, "backlog": 2_100},
    # Forwarding and consensus take a few message delays; no timeout may fire.
    measure_slow_network: {"latency": 300, "view changes": 0},
}
RAFT_BOUNDS: dict[Scenario, Times] = BOUNDS | {
    # The election timeout has backed off during the partition.
    measure_even_partition: {"outage": 2_500, "backlog": 3_100},
}


def find_exceeded_bounds(
    scenario: Scenario, engine: Engine, seed: int, parameters: Parameters
) -> Times:
    """Run a scenario, and return the measurements that exceed their bounds."""
    times = scenario(partial(Cluster, engine, seed, parameters))
    bounds = (RAFT_BOUNDS if engine == "raft" else BOUNDS)[scenario]
    assert times.keys() == bounds.keys()
    return {name: value for name, value in times.items() if value > bounds[name]}


@pytest.mark.parametrize("seed", mark_long_after(range(1, 7), 1))
@pytest.mark.parametrize("engine", ENGINES)
@pytest.mark.parametrize("scenario", BOUNDS)
def test_network_recovers_within_time_limits(scenario: Scenario, engine: Engine, seed: int) -> None:
    assert find_exceeded_bounds(scenario, engine, seed, Parameters()) == {}


@pytest.mark.long(after=1)
@pytest.mark.parametrize("engine", ENGINES)
@pytest.mark.parametrize(
    ("scenario", "view_timeout_ms", "measurement"),
    [
        (measure_stopped_leader, 2_500, "outage"),
        (measure_isolated_leader, 2_500, "outage"),
        (measure_slow_network, 20, "view changes"),
    ],
)
def test_misconfigured_timeout_exceeds_recovery_time_limit(
    scenario: Scenario, view_timeout_ms: int, measurement: str, engine: Engine
) -> None:
    assert measurement in find_exceeded_bounds(
        scenario, engine, 1, Parameters(view_timeout_ms=view_timeout_ms)
    )


@pytest.mark.long(after=1)
@pytest.mark.parametrize("engine", ENGINES)
@pytest.mark.parametrize("scenario", [measure_full_disk, measure_crash_after_replacement])
def test_ignoring_closed_connection_exceeds_recovery_time_limit(
    scenario: Scenario, engine: Engine, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ViewTimer, "on_leader_disconnected", lambda *_: None)
    monkeypatch.setattr(ElectionTimer, "on_leader_disconnected", lambda *_: None)
    assert "outage" in find_exceeded_bounds(scenario, engine, 1, Parameters())


@pytest.mark.parametrize("engine", ENGINES)
def test_slow_retries_exceed_partition_recovery_bound(
    engine: Engine, monkeypatch: pytest.MonkeyPatch
) -> None:
    def retry_late(clock: ElectionTimer, now_ms: int) -> None:
        clock.deadline_ms = now_ms + 8_000

    monkeypatch.setattr(ViewTimer, "resend_interval_ms", 8_000)
    monkeypatch.setattr(ElectionTimer, "retry", retry_late)
    assert "outage" in find_exceeded_bounds(measure_even_partition, engine, 1, Parameters())
