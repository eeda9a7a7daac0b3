"""Writes the rows for held payments, and for their outcomes in later blocks.

A held payment debits the payer immediately. When it ends, the funds go to the payee or back to the
payer, so the entries always explain the balance. The payer has one entry for the hold and one for
its end. The payee has an entry only if the payment settles.
"""

from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from sqlalchemy import Connection, bindparam, select, update

from tallystick.network.proofs.receipts import INTERIM
from tallystick.services.books.projection.decoded_transactions import RawOutcome
from tallystick.services.books.projection.writer_cache import LOOKUP_BATCH
from tallystick.services.books.tables import Tables

WAITS: Final = frozenset(map(int, INTERIM))
"""The interim status codes, each of which is later followed by a final outcome."""


class HeldPaymentRow(NamedTuple):
    """The details of a current or past held payment."""

    payer: int
    payer_bank: int | None
    payee: int
    payee_bank: int | None
    asset: int
    amount_minor: int
    request: bytes | None
    """What the payment refers to, as in `payments.request`."""

    @property
    def sides(self) -> tuple[tuple[int, int], ...]:
        """The (account, asset) pairs of the payer and the payee."""
        return (self.payer, self.asset), (self.payee, self.asset)


def load_held_payments(
    connection: Connection, tables: Tables, ended: Iterable[RawOutcome]
) -> dict[bytes, HeldPaymentRow]:
    """Load the stored details of the held payments that have just reached a final outcome, keyed by
    transaction digest.

    Payments that are not in the database yet are omitted.
    """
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
    found: dict[bytes, HeldPaymentRow] = {}
    for begin in range(0, len(wanted), LOOKUP_BATCH):
        some = wanted[begin : begin + LOOKUP_BATCH]
        for digest, *rest in connection.execute(statement, {"wanted": some}):
            found[digest] = HeldPaymentRow(*rest)
    return found


def write_decisions(
    connection: Connection, tables: Tables, decisions: Sequence[tuple[bytes, int]]
) -> None:
    """Record the ledger position of each reviewer's decision on a held payment. The last two
    decisions per payment are kept, to support dual approval.
    """
    waits = tables.waits.c
    statement = (
        update(tables.waits)
        .where(waits.digest == bindparam("its_digest"))
        .values(first_decision=waits.decision, decision=bindparam("its_place"))
    )
    # sequentially, because two decisions may concern the same payment
    for digest, position in decisions:
        connection.execute(statement, {"its_digest": digest, "its_place": position})


def write_ends(connection: Connection, tables: Tables, ends: Sequence[tuple[bytes, int]]) -> None:
    """Record the positions at which these holds ended. A hold may have begun in the same batch."""
    if ends:
        statement = (
            update(tables.waits)
            .where(tables.waits.c.digest == bindparam("its_digest"))
            .values(ended=bindparam("its_end"))
        )
        connection.execute(statement, [{"its_digest": d, "its_end": at} for d, at in ends])
