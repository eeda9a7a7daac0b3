"""Alarms: what a person must look at. Each is raised once, and ends when its cause has gone."""

from enum import StrEnum

from sqlalchemy import Connection, insert, select, update

from tallystick.services.books.tables import ALARMS


class AlarmKind(StrEnum):
    """What is wrong."""

    BALANCE = "balance"
    """About an account, in hex: the certified state says something else than the books."""
    TWO_BLOCKS = "two-blocks"
    """The members have certified two blocks at one height. The books stand still."""
    HISTORY_GONE = "history-gone"
    """No node has the blocks that the books need next."""
    PEOPLE_KEYS = "people-keys"
    """The store and the key database do not match (see `reconciliation`)."""


def raise_alarm(
    connection: Connection, kind: AlarmKind, about: str, height: int, sentence: str, now_ms: int
) -> bool:
    """Write it down, unless it is there already. Whether it is new."""
    if about in alarms_about(connection, kind):
        return False
    connection.execute(
        insert(ALARMS).values(
            kind=kind.value, since_ms=now_ms, height=height, about=about, sentence=sentence[:1024]
        )
    )
    return True


def end_alarm(connection: Connection, kind: AlarmKind, about: str, now_ms: int) -> bool:
    """Its cause has gone. Whether there was one."""
    columns = ALARMS.c
    open_one = (columns.kind == kind.value, columns.about == about, columns.ended_ms.is_(None))
    return bool(
        connection.execute(update(ALARMS).where(*open_one).values(ended_ms=now_ms)).rowcount
    )


def alarms_about(connection: Connection, kind: AlarmKind) -> dict[str, str]:
    """What open alarms of a kind are about → their sentences."""
    columns = ALARMS.c
    rows = connection.execute(
        select(columns.about, columns.sentence).where(
            columns.kind == kind.value, columns.ended_ms.is_(None)
        )
    )
    return {row.about: row.sentence for row in rows}
