"""Rows of payments that wait, and of their ends in later blocks.

A payment that waits takes its money out of the payer's account at once. At its end, the money goes on to the payee, or back: so the
entries give every balance. Decided here: which entries there are. The payer has one for the beginning and one for the end, the payee
none before the money is his.
"""

from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from sqlalchemy import Connection, bindparam, select, update

from tallystick.network.proofs.receipts import INTERIM
from tallystick.services.books.projection.decoded_transactions import Ended
from tallystick.services.books.projection.writer_cache import ASKED_AT_ONCE
from tallystick.services.books.tables import Tables

WAITS: Final = frozenset(map(int, INTERIM))
"""Numbers of the statuses that a final outcome follows."""


class Waiting(NamedTuple):
    """A payment that waits, or did."""

    payer: int
    payer_bank: int | None
    payee: int
    payee_bank: int | None
    asset: int
    amount_minor: int
    request: bytes | None
    """What it names, as in `payments`."""

    @property
    def sides(self) -> tuple[tuple[int, int], ...]:
        """(account, asset) of both."""
        return (self.payer, self.asset), (self.payee, self.asset)


def waiting_before(
    connection: Connection, tables: Tables, ended: Iterable[Ended]
) -> dict[bytes, Waiting]:
    """Return those of these payments that blocks in the database have left waiting, by digest."""
    waits = tables.waits.c
    payer, payee = tables.accounts.alias("payers"), tables.accounts.alias("payees")
    wanted = [each.digest for each in ended]
    statement = (
        select(
            waits.digest,
            waits.payer,
            payer.c.participant,
            waits.payee,
            payee.c.participant,
            waits.asset,
            waits.amount_minor,
            waits.request,
        )
        .join_from(tables.waits, payer, payer.c.number == waits.payer)
        .join(payee, payee.c.number == waits.payee)
        .where(waits.digest.in_(bindparam("wanted", expanding=True)))
    )
    found: dict[bytes, Waiting] = {}
    for begin in range(0, len(wanted), ASKED_AT_ONCE):
        some = wanted[begin : begin + ASKED_AT_ONCE]
        for digest, *rest in connection.execute(statement, {"wanted": some}):
            found[digest] = Waiting(*rest)
    return found


def write_decisions(
    connection: Connection, tables: Tables, decisions: Sequence[tuple[bytes, int]]
) -> None:
    """Note at which positions people decided about these payments. The one before the last stays: it may have taken two."""
    waits = tables.waits.c
    statement = (
        update(tables.waits)
        .where(waits.digest == bindparam("its_digest"))
        .values(first_decision=waits.decision, decision=bindparam("its_place"))
    )
    for digest, position in decisions:  # one after the other: two may be about one payment
        connection.execute(statement, {"its_digest": digest, "its_place": position})


def write_ends(connection: Connection, tables: Tables, ends: Sequence[tuple[bytes, int]]) -> None:
    """Note at which positions these payments ended; they may have begun in the same blocks."""
    if ends:
        statement = (
            update(tables.waits)
            .where(tables.waits.c.digest == bindparam("its_digest"))
            .values(ended=bindparam("its_end"))
        )
        connection.execute(statement, [{"its_digest": d, "its_end": at} for d, at in ends])
