"""Helpers shared by the Raft scenario tests."""

from collections.abc import Callable

from tallystick.consensus.engine_api import MessageReceived
from tallystick.consensus.raft.messages import MESSAGE, AppendEntries, Message
from tests.unit.consensus.raft.cluster import Cluster
from tests.unit.consensus.raft.fake_replica import InFlightMessage

Kind = type[Message] | tuple[type[Message], ...]


def find_messages(
    cluster: Cluster, kind: Kind, sender: int | None = None, to: int | None = None
) -> list[InFlightMessage]:
    """Return the in-flight messages of type `kind`."""
    return [
        wire
        for wire in cluster.wires
        if isinstance(wire.message, kind)
        and sender in (None, wire.sender)
        and to in (None, wire.to)
    ]


def deliver_messages(
    cluster: Cluster, kind: Kind, sender: int | None = None, to: int | None = None
) -> int:
    """Deliver the in-flight messages of type `kind`, sync the receivers and return the number
    delivered.
    """
    matching = find_messages(cluster, kind, sender, to)
    for wire in matching:
        cluster.deliver(wire)
        cluster.sync(wire.to)
    return len(matching)


def drop_matching(cluster: Cluster, should_drop: Callable[[InFlightMessage], bool]) -> None:
    cluster.wires = [wire for wire in cluster.wires if not should_drop(wire)]


def inject_message(cluster: Cluster, to: int, sender: int, message: Message) -> None:
    """Inject a message, to simulate a late, duplicate or forged delivery."""
    cluster.feed(to, MessageReceived(cluster.ids[sender], MESSAGE.encode(message)))


def cluster_led_by(node: int, members: int = 3, **options: object) -> Cluster:
    """Return a cluster in which `node` is the leader and its first block is final on every
    validator.
    """
    cluster = Cluster(members, **options)  # type: ignore[arg-type]
    cluster.elect(node)
    assert cluster.heights() == [1] * members
    return cluster


def last_append(cluster: Cluster, sender: int, to: int) -> AppendEntries:
    """Return the latest in-flight `AppendEntries` from `sender` to `to`."""
    message = find_messages(cluster, AppendEntries, sender, to)[-1].message
    assert isinstance(message, AppendEntries)
    return message


def link_at(cluster: Cluster, node: int, height: int) -> bytes | None:
    return cluster.members[cluster.ids[node]].state.log.block_hash_at(height)
