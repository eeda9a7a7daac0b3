"""How each node of the network is, as it said itself when the follower last asked: a row for each, for whoever asks the books."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Final

from sqlalchemy import (
    Boolean,
    Column,
    Connection,
    Integer,
    String,
    Table,
    insert,
    inspect,
    select,
    update,
)

from tallystick.services.books.tables import LASTING, Number

_STATES: Final = Table(
    "node_states",
    LASTING,
    Column("name", String(64), primary_key=True),
    Column("node", Integer),
    Column("answers", Boolean, nullable=False),
    Column("height", Number),
    Column("block_time_ms", Number),
    Column("answered_ms", Number),
    Column("sentence", String(512), nullable=False),
)
SENTENCE_MAX: Final = 512


@dataclass(frozen=True, slots=True)
class NodeState:
    """One node. What it did not say this time is what it said last; None: it never answered."""

    name: str
    """In network.json."""
    node: int | None
    """Its number."""
    answers: bool
    """Whether it did when it was last asked."""
    height: int | None = None
    """Of its last block."""
    block_time_ms: int | None = None
    answered_ms: int | None = None
    """When it last answered."""
    sentence: str = ""
    """Why it does not answer now, or has halted; empty: it is well."""


def note_states(connection: Connection, found: Sequence[NodeState]) -> None:
    """Write down a round of answers. Nodes that network.json has no more are forgotten."""
    columns = _STATES.c
    known = set(connection.scalars(select(columns.name)))
    for state in found:
        row = {
            "node": state.node,
            "height": state.height,
            "block_time_ms": state.block_time_ms,
            "answered_ms": state.answered_ms,
        }
        said: dict[str, Any] = {name: each for name, each in row.items() if each is not None}
        said["answers"] = state.answers
        said["sentence"] = state.sentence[:SENTENCE_MAX]
        if state.name in known:
            connection.execute(update(_STATES).where(columns.name == state.name).values(said))
        else:
            connection.execute(insert(_STATES).values(name=state.name, **said))
    gone = known - {state.name for state in found}
    if gone:
        connection.execute(_STATES.delete().where(columns.name.in_(sorted(gone))))


def node_states(connection: Connection) -> tuple[NodeState, ...]:
    """All of them, by name; none while nobody has followed."""
    if not inspect(connection).has_table(_STATES.name):
        return ()
    return tuple(NodeState(*row) for row in connection.execute(select(_STATES).order_by("name")))
