"""A random walk over a Raft cluster with message loss, duplication, reordering, partitions, and
crashes that lose unsynced writes.

Each seed also selects the parameters (cluster size, pipeline depth, entries per append, event
frequencies), because some bugs appear only when a limit is 1. The faults then stop, and all nodes
must converge and make progress.
"""

from collections.abc import Collection
from dataclasses import dataclass
from random import Random

from tallystick.consensus.engine_api import HandOver, Timing, ValidationResult
from tallystick.consensus.raft.state import Tuning
from tests.unit.consensus.raft.cluster import Cluster
from tests.unit.consensus.raft.fake_replica import require

STEPS = 1_200


@dataclass(frozen=True, slots=True)
class WalkResult:
    digest: str
    height: int
    terms: int
    epochs: int
    again: int
    """The number of times a closing block was appended again in a later term."""
    crashes: int
    truncations: int
    reads: int


def walk(seed: int, steps: int = STEPS, closes: tuple[int, ...] = ()) -> WalkResult:
    """Run one random walk. See `Cluster` for `closes`.

    Raises:
        Broken: An invariant is violated, or the cluster makes no progress after the faults stop.
    """
    rng = Random(f"raft/{seed}")
    members = rng.choice((1, 2, 3, 3, 3, 4, 5, 5))
    timing = Timing(rng.choice((60, 200, 400)), 1_600, rng.choice((50, 2_000)))
    cluster = Cluster(
        members,
        seed=seed,
        pipeline=rng.choice((1, 2, 4)),
        tuning=Tuning(rng.choice((1, 1, 2, 8))),
        timing=timing,
        closes=closes,
    )
    slow_validation_rate = rng.choice((0.0, 0.1, 0.5))
    cluster.validate = lambda node, judge: (
        None if rng.random() < slow_validation_rate else ValidationResult.AGREE
    )
    rates = {
        "deliver": 40,
        "sync": 25,
        "time": rng.choice((3, 10, 20)),
        "judge": 8,
        "work": 8,
        "lose": rng.choice((0, 0, 2, 6)),
        "twice": rng.choice((0, 2, 6)),
        "crash": rng.choice((0, 1, 3)),
        "restart": 3,
        "cut": rng.choice((0, 0, 1)),
        "heal": 1,
        "fetch": 3,
        "run": rng.choice((2, 6)),
        "expire": rng.choice((0, 1, 2)),
        "isolate": rng.choice((0, 0, 1)),
        "read": rng.choice((0, 2)),
        "transfer": rng.choice((0, 0, 1)),
    }
    actions, weights = list(rates), list(rates.values())
    for _ in range(steps):
        apply_action(cluster, rng, rng.choices(actions, weights)[0])
    return check_recovery(cluster)


def apply_action(cluster: Cluster, rng: Random, action: str) -> None:
    node = rng.choice(cluster.ids)
    member, in_flight = cluster.members[node], cluster.wires
    match action:
        case "deliver" if in_flight:
            # Usually deliver the oldest message. Each connection is ordered, but messages from
            # different nodes are not.
            cluster.deliver(in_flight[0] if rng.random() < 0.6 else rng.choice(in_flight))
        case "twice" if in_flight:
            cluster.deliver(rng.choice(in_flight), keep=True)
        case "lose" if in_flight:
            in_flight.remove(rng.choice(in_flight))
        case "sync" if member.up:
            cluster.sync(node, rng.choice((1, 1, 9)))
        case "judge" if member.up:
            cluster.complete_validations(node)
        case "work" if member.up:
            cluster.add_work(node, rng.choice((1, 12)))
        case "crash" if member.up:
            cluster.crash(node, rng.randint(0, len(member.steps)))
        case "restart" if not member.up:
            cluster.restart(node)
        case "cut":
            if rng.random() < 0.5 and len(cluster.ids) > 1:
                cluster.cut_link(node, (node + 1) % len(cluster.ids), both=rng.random() < 0.5)
            else:
                cluster.partition(*_random_partition(cluster, rng))
        case "heal":
            cluster.partition()
        case "fetch" if member.up and len(cluster.ids) > 1:
            cluster.catch_up(node, rng.choice([peer for peer in cluster.ids if peer != node]))
        case "run":
            for _ in range(rng.randint(5, 60)):
                apply_action(cluster, rng, rng.choice(("deliver", "deliver", "sync", "judge")))
        case "expire" if member.up:
            # All nodes lose the leader at the same time, and this node times out first.
            for other in cluster.members.values():
                other.state.election_timer.clear_leader_contact()
            member.state.election_timer.deadline_ms = cluster.now_ms
            cluster.tick()
        case "read" if member.up:
            cluster.read(node)
        case "transfer" if member.up:
            cluster.feed(node, HandOver())
        case "isolate":
            leader = cluster.leader
            if leader is not None:
                cluster.partition({leader}, set(cluster.ids) - {leader})
        case "time":
            # Advance by a small step or to the earliest deadline of any node.
            deadlines = [peer.engine.deadline_ms for peer in cluster.members.values() if peer.up]
            ahead_ms = max(0, min(deadlines, default=0) - cluster.now_ms)
            cluster.tick(rng.choice((1, 5, 20, ahead_ms, ahead_ms)))
        case _:
            pass


def _random_partition(cluster: Cluster, rng: Random) -> tuple[Collection[int], Collection[int]]:
    side = {node for node in cluster.ids if rng.random() < 0.5}
    return side, set(cluster.ids) - side


def check_recovery(cluster: Cluster) -> WalkResult:
    """Stop all faults and check that all nodes reach the same height, at least three blocks higher,
    within a time limit.
    """
    cluster.validate = lambda node, judge: ValidationResult.AGREE
    cluster.partition()
    crashes = sum(not member.up for member in cluster.members.values())
    for node in cluster.ids:
        if not cluster.members[node].up:
            cluster.restart(node)
        cluster.complete_validations(node)
    target_height = max(cluster.heights()) + 3
    until_ms = cluster.now_ms + 30_000
    while min(cluster.heights()) < target_height:
        require(cluster.now_ms < until_ms, f"no progress in calm: {describe_cluster(cluster)}")
        leader = cluster.leader
        if leader is not None and not cluster.members[leader].pool:
            cluster.add_work(leader)
        cluster.run_for(20)
        for node in cluster.ids:
            cluster.complete_validations(node)
    links = {cluster.members[node].final[target_height - 1].link for node in cluster.ids}
    require(len(links) == 1, "members ended on different blocks")
    notes = [note.name for member in cluster.members.values() for note in member.traces]
    alarms = [alarm for member in cluster.members.values() for alarm in member.alarms]
    require(not alarms, f"an alarm without a fault that deserves it: {alarms}")
    return WalkResult(
        cluster.trace.hexdigest(),
        min(cluster.heights()),
        max(member.state.term for member in cluster.members.values()),
        min(member.epoch for member in cluster.members.values()),
        notes.count("take-again"),
        crashes,
        notes.count("truncate"),
        cluster.checks.answered,
    )


def describe_cluster(cluster: Cluster) -> str:
    return "; ".join(
        f"{node}: {member.engine.status()} log={member.state.log.last_height}"
        f" commit={member.state.commit_index} behind={member.behind is not None} {member.alarms}"
        for node, member in cluster.members.items()
    )
