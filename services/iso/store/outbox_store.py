"""Database operations on the outbox. Functions take a connection as their first argument.

Consumers select the rows that remain instead of following a cursor, because concurrent writers
commit their numbers out of order.
"""

from collections.abc import Collection, Iterable, Sequence
from itertools import accumulate
from typing import Any, Final, Literal, NamedTuple, get_args

from sqlalchemy import Connection, Executable, bindparam, delete, exists, func, select, update
from sqlalchemy.dialects import postgresql, sqlite

from tallystick.services.database.store import payment_traces
from tallystick.services.database.tables.gateway import ANSWERS, IS_REPORT, MESSAGES, OUTBOX
from tallystick.services.database.tables.interbank import PASSED
from tallystick.services.iso.store.interbank_store import State, decode_key
from tallystick.services.personal_data.person_keys import KEY_LIST
from tallystick.services.sql.batches import batched
from tallystick.services.sql.changes import Topic, announce

Kind = Literal["out", "received", "booked", "offers", "credited"]
"""Responses, messages from other banks, notifications, offers of instant payments with their
statuses, and payments to customers' ledger accounts. Each is also the name of a folder.
"""
KINDS: Final[tuple[Kind, ...]] = get_args(Kind)
INCOMING_KINDS: Final[tuple[Kind, ...]] = ("received", "credited")

BOOKINGS_MAX: Final = 5_000
"""Number of booked entries after which no further message is loaded at the same time."""
REPORT_BYTES_MAX: Final = 200_000
"""The same for the stored size of requested reports, which may be compressed."""

_UPSERT_BY_DIALECT: Final = {
    dialect: statement.on_conflict_do_update(
        index_elements=["id"],
        set_={
            name: statement.excluded[name] for name in ("source", "sealed", "due_ms", "staged_in")
        },
    )
    for dialect, statement in (
        ("sqlite", sqlite.insert(OUTBOX)),
        ("postgresql", postgresql.insert(OUTBOX)),
    )
}
_REPORT_BYTES: Final = (
    select(func.length(ANSWERS.c.sealed))
    .where(ANSWERS.c.id == func.substr(OUTBOX.c.id, len("out/") + 1), IS_REPORT)
    .label("report_bytes")
)
_ENTRIES: Final = select(OUTBOX, _REPORT_BYTES).order_by(OUTBOX.c.number)
_DUE: Final = _ENTRIES.where(
    OUTBOX.c.kind.in_(KEY_LIST), OUTBOX.c.due_ms <= bindparam("now_ms")
).limit(bindparam("count"))
_OVERFLOW: Final = (
    select(OUTBOX.c.number).filter_by(kind=bindparam("kind")).offset(bindparam("count")).limit(1)
)
_IS_UNOFFERED: Final = exists().where(
    OUTBOX.c.kind.in_(INCOMING_KINDS),
    PASSED.c.key == OUTBOX.c.source,
    PASSED.c.state == int(State.QUEUED),
)
_DELETE: Final = delete(OUTBOX).where(~_IS_UNOFFERED, OUTBOX.c.id.in_(KEY_LIST))


class OutboxEntry(NamedTuple):
    """A reference to a message for the payment hub. The content is loaded when it is delivered, so
    that it follows erasure and screening.
    """

    kind: Kind
    name: str
    """Derived from the message, so that it is the same after a failover or a restore."""
    source: bytes
    """The number of the answered message, the key of the interbank message, or the ledger position.
    With `sealed`, the id of the data subject.
    """
    sealed: bytes | None = None
    """The encrypted rejection of a whole file, which has no stored message."""
    added_ms: int = 0
    staged_in: str | None = None
    report_bytes: int = 0
    """The stored size of a requested report's page."""

    @property
    def id(self) -> str:
        """The id by which the payment hub deduplicates and acknowledges the message."""
        return f"{self.kind}/{self.name}"

    @property
    def file_name(self) -> str:
        return f"{self.name}.xml"

    @property
    def bookings(self) -> int:
        """The number of booked entries in a grouped notification, or else 1."""
        return int(self.name.partition("-n")[2] or 1) if self.kind == "booked" else 1


def add_entries(
    connection: Connection,
    entries: Iterable[OutboxEntry],
    now_ms: int,
    due_ms: int = 0,
    staged_in: str | None = None,
) -> None:
    """Add entries. One that is still unacknowledged keeps its place in the order."""
    rows = {
        entry.id: {
            "id": entry.id,
            "kind": entry.kind,
            "source": entry.source,
            "sealed": entry.sealed,
            "added_ms": now_ms,
            "due_ms": due_ms,
            "staged_in": staged_in,
        }
        for entry in entries
    }
    if rows:
        connection.execute(_UPSERT_BY_DIALECT[connection.dialect.name], list(rows.values()))
        announce(connection, Topic.OUTBOX)


def list_due_entries(
    connection: Connection, kinds: Collection[Kind], now_ms: int, limit: int, claim_ms: int = 0
) -> list[OutboxEntry]:
    """Return the oldest unclaimed entries. With `claim_ms`, hide them for that long."""
    query = _DUE.with_for_update(skip_locked=True) if claim_ms else _DUE
    entries = _read_entries(connection, query, keys=list(kinds), now_ms=now_ms, count=limit)
    totals = accumulate((entry.bookings for entry in entries), initial=0)
    entries = [entry for entry, total in zip(entries, totals, strict=False) if total < BOOKINGS_MAX]
    sizes = accumulate((entry.report_bytes for entry in entries), initial=0)
    entries = [
        entry
        for entry, size in zip(entries, sizes, strict=False)
        if size < REPORT_BYTES_MAX or not entry.report_bytes
    ]
    if claim_ms and entries:
        postpone_entries(connection, [entry.id for entry in entries], now_ms + claim_ms)
    return entries


def postpone_entries(connection: Connection, ids: Sequence[str], due_ms: int) -> None:
    """Hide up to 500 entries until `due_ms`."""
    connection.execute(update(OUTBOX).where(OUTBOX.c.id.in_(ids)).values(due_ms=due_ms))


def list_staged_entries(connection: Connection, kind: Kind, folder_id: str) -> list[OutboxEntry]:
    """Return the entries whose files were staged in this folder."""
    return _read_entries(connection, _ENTRIES.filter_by(kind=kind, staged_in=folder_id))


def lock_entries(connection: Connection, entries: Sequence[OutboxEntry]) -> list[OutboxEntry]:
    """Lock and return those of up to 500 entries that remain and that no other transaction has."""
    query = _ENTRIES.where(OUTBOX.c.id.in_([entry.id for entry in entries]))
    return _read_entries(connection, query.with_for_update(skip_locked=True))


def delete_entries(connection: Connection, ids: Iterable[str]) -> int:
    """Delete entries and return their count. An incoming message that has not been offered stays,
    for example after a restore.
    """
    return sum(connection.execute(_DELETE, {"keys": batch}).rowcount for batch in batched(ids))


def find_traces(
    connection: Connection, entries: Sequence[OutboxEntry]
) -> dict[OutboxEntry, tuple[bytes, str]]:
    """Return the payment id and trace context of each response or incoming message that has one."""
    numbers = {item: int.from_bytes(item.source) for item in entries if item.kind == "out"}
    numbers = {item: number for item, number in numbers.items() if item.sealed is None}
    query = select(MESSAGES.c.number, MESSAGES.c.key).where(
        MESSAGES.c.number.in_([*numbers.values()])
    )
    ids = {row.number: row.key for row in connection.execute(query)} if numbers else {}
    by_sender = {payment_traces.OWN_HUB: {item: ids.get(numbers[item], b"") for item in numbers}}
    for entry in entries:
        if entry.kind in INCOMING_KINDS:
            key = decode_key(entry.source)
            by_sender.setdefault(key.bank, {})[entry] = key.id
    contexts: dict[OutboxEntry, tuple[bytes, str]] = {}
    for sender, group in by_sender.items():
        traces = payment_traces.read_traces(connection, group.values(), sender)
        contexts |= {entry: (id_, traces[id_]) for entry, id_ in group.items() if id_ in traces}
    return contexts


def has_more_entries_than(connection: Connection, count: int, kind: Kind) -> bool:
    """Return whether more than `count` entries of a kind are unacknowledged."""
    return connection.scalar(_OVERFLOW, {"kind": kind, "count": count}) is not None


def read_backlog(connection: Connection) -> tuple[int, int | None]:
    """Return the number of entries, and when the oldest was added."""
    row = connection.execute(select(func.count(), func.min(OUTBOX.c.added_ms))).one()
    return row[0], row[1]


def _read_entries(connection: Connection, query: Executable, **values: Any) -> list[OutboxEntry]:
    return [
        OutboxEntry(
            row.kind,
            row.id.partition("/")[2],
            row.source,
            row.sealed,
            row.added_ms,
            row.staged_in,
            row.report_bytes or 0,
        )
        for row in connection.execute(query, values)
    ]
