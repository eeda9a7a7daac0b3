"""Stores the progress of the jobs on personal data. It is restored together with their work."""

from dataclasses import dataclass
from typing import Final, Generic, TypeVar

from msgspec import msgpack
from sqlalchemy import Column, Connection, LargeBinary, String, Table, delete, func, select
from sqlalchemy.dialects import postgresql, sqlite

from tallystick.services.personal_data.tables import NUMBER, STORE

T = TypeVar("T")

JOBS: Final = Table(
    "people_jobs",
    STORE,
    Column("name", String(32), primary_key=True),
    Column("value", LargeBinary, nullable=False),
    info={"owner": "personal_data"},
)
"""At most one row for each `JobState`, in MessagePack."""
UNUSED: Final = Table(
    "people_unused",
    STORE,
    Column("person", LargeBinary, primary_key=True),
    Column("since_ms", NUMBER, nullable=False),
    info={"owner": "books"},
)
"""When the retention job first found that a person has a key but no records."""
_LOCK: Final = int.from_bytes(b"tlpeople")


@dataclass(frozen=True)
class JobState(Generic[T]):
    """One named value."""

    name: str
    value_type: type[T]

    def read(self, connection: Connection) -> T | None:
        packed = connection.scalar(select(JOBS.c.value).filter_by(name=self.name))
        return None if packed is None else msgpack.decode(packed, type=self.value_type)

    def write(self, connection: Connection, value: T) -> None:
        self.clear(connection)
        self.write_if_absent(connection, value)

    def write_if_absent(self, connection: Connection, value: T) -> None:
        row = {"name": self.name, "value": msgpack.encode(value)}
        if connection.dialect.name == "sqlite":
            connection.execute(sqlite.insert(JOBS).on_conflict_do_nothing(), row)
        else:
            connection.execute(postgresql.insert(JOBS).on_conflict_do_nothing(), row)

    def clear(self, connection: Connection) -> None:
        connection.execute(delete(JOBS).filter_by(name=self.name))


def lock_jobs(connection: Connection) -> None:
    """Make other processes' jobs wait until this write transaction ends."""
    if connection.dialect.name == "postgresql":
        connection.execute(select(func.pg_advisory_xact_lock(_LOCK)))
