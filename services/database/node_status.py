"""Stores the status that each node reported when the follower last polled it."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Final

from sqlalchemy import Connection, insert, inspect, select, update

from tallystick.services.database.tables.permanent import NODE_STATES

MESSAGE_LENGTH_MAX: Final = 512


@dataclass(frozen=True, slots=True)
class NodeState:
    """A node's last known status.

    Fields keep their previous values if the node did not respond, and are None if it never has.
    """

    name: str
    """The node's name in network.json."""
    node: int | None
    """The node's id."""
    answers: bool
    """Whether the node responded to the last poll."""
    height: int | None = None
    """Height of the node's latest block."""
    block_time_ms: int | None = None
    answered_ms: int | None = None
    """Time of the node's last response."""
    sentence: str = ""
    """Why the node is unreachable or has halted. Empty if it is healthy."""


def store_node_states(connection: Connection, states: Sequence[NodeState]) -> None:
    """Store the results of one polling round, and delete nodes that are no longer in
    network.json.
    """
    columns = NODE_STATES.c
    stored_names = set(connection.scalars(select(columns.name)))
    for state in states:
        optional_values = {
            "node": state.node,
            "height": state.height,
            "block_time_ms": state.block_time_ms,
            "answered_ms": state.answered_ms,
        }
        values: dict[str, Any] = {
            name: value for name, value in optional_values.items() if value is not None
        }
        values["answers"] = state.answers
        values["sentence"] = state.sentence[:MESSAGE_LENGTH_MAX]
        if state.name in stored_names:
            connection.execute(update(NODE_STATES).where(columns.name == state.name).values(values))
        else:
            connection.execute(insert(NODE_STATES).values(name=state.name, **values))
    removed_names = stored_names - {state.name for state in states}
    if removed_names:
        connection.execute(NODE_STATES.delete().where(columns.name.in_(sorted(removed_names))))


def load_node_states(connection: Connection) -> tuple[NodeState, ...]:
    """Return the status of every node, sorted by name. Empty if the follower has never run."""
    if not inspect(connection).has_table(NODE_STATES.name):
        return ()
    return tuple(
        NodeState(*row) for row in connection.execute(select(NODE_STATES).order_by("name"))
    )
