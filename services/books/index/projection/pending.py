"""Writes the rows of pending payments: review holds, authorizations, deals and queued payments.

The signed bytes are stored, because the block in which a payment ends contains only its outcome.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field

from msgspec import Struct
from sqlalchemy import Connection, bindparam, literal_column, select, update

from tallystick.network.proofs.payment_refs import get_payment_reference
from tallystick.network.proofs.pending_records import PendingState, deal_key
from tallystick.network.wire.transactions import Instruction, Transaction, all_parties
from tallystick.network.wire.transactions.codec import decode_canonical
from tallystick.services.books.index.projection.pauses import write_pauses
from tallystick.services.database.cursor import INDEX_BITS
from tallystick.services.database.tables.ledger import Number, Tables
from tallystick.services.sql.batches import batched
from tallystick.services.sql.bulk_insert import Row, insert_rows, insert_structs


class PartyRow(Struct, gc=False):
    """A party that may list a pending payment. Its bank is looked up when the row is written."""

    digest: bytes
    account: bytes
    bank: int | None
    position: int
    state: int
    request: bytes | None
    ended: int | None = None


class BodyRow(Struct, gc=False):
    """The signed bytes of a pending payment."""

    digest: bytes
    body: bytes


class MismatchRow(Struct, gc=False):
    """A side of a deal whose terms differed from the other side's."""

    deal: bytes
    position: int
    body: bytes


@dataclass(slots=True)
class PendingRows:
    """The changes to pending payments in one batch of blocks."""

    transactions: dict[bytes, Transaction] = field(default_factory=dict)
    """The payments that begin or end in the batch, by digest."""
    began_ms: dict[bytes, int] = field(default_factory=dict)
    """The block time at which each of them became pending."""
    waits: list[Row] = field(default_factory=list)
    bodies: list[BodyRow] = field(default_factory=list)
    parties: list[PartyRow] = field(default_factory=list)
    mismatches: list[MismatchRow] = field(default_factory=list)
    decisions: list[tuple[bytes, int]] = field(default_factory=list)
    """(payment digest, position) of each settled `Decide` or `Resolve`."""
    ends: list[tuple[bytes, int]] = field(default_factory=list)
    """(digest, position of the final outcome) of each payment that ended."""
    pauses: dict[bytes, bool] = field(default_factory=dict)
    """Whether a payment is paused, by `get_payment_target`, for those that the batch concerns."""

    def begin(
        self,
        position: int,
        digest: bytes,
        state: PendingState,
        transaction: Transaction,
        body: bytes,
    ) -> None:
        """Record that a payment became pending. Only the payer's side may know of a queued one."""
        self.transactions[digest] = transaction
        self.bodies.append(BodyRow(digest, body))
        if state is not PendingState.REVIEW:
            parties = all_parties(transaction)[: 1 if state is PendingState.QUEUED else None]
            request = get_payment_reference(transaction) or None
            self.parties += [
                PartyRow(digest, account, None, position, int(state), request)
                for account in parties
            ]

    def add_mismatch(self, position: int, side: Instruction, body: bytes) -> None:
        """Record a side of a deal that was rejected because its terms differed."""
        self.mismatches.append(MismatchRow(deal_key(side), position, body))


def load_pending_payments(
    connection: Connection, tables: Tables, digests: Sequence[bytes]
) -> dict[bytes, Transaction]:
    """Return the stored pending payments with these digests. Unknown digests are omitted."""
    bodies = tables.pending.bodies
    return {
        digest: decode_canonical(body)
        for batch in batched(digests)
        for digest, body in connection.execute(select(bodies).where(bodies.c.digest.in_(batch)))
    }


def load_start_times(
    connection: Connection, tables: Tables, digests: Sequence[bytes]
) -> dict[bytes, int]:
    """Return the block time at which each of these stored payments became pending."""
    if not digests:
        return {}
    waits, blocks = tables.waits.c, tables.blocks.c
    matches_block = blocks.height == waits.position.bitwise_rshift(literal_column(str(INDEX_BITS)))
    query = select(waits.digest, select(blocks.time_ms).where(matches_block).scalar_subquery())
    return {
        digest: time_ms
        for batch in batched(digests)
        for digest, time_ms in connection.execute(query.where(waits.digest.in_(batch)))
    }


def write_pending_rows(connection: Connection, tables: Tables, rows: PendingRows) -> None:
    """Write one batch. A payment may begin, be decided and end in the same batch."""
    accounts = tables.accounts.c
    bank_by_account = dict[bytes, int]()
    party_accounts = {party.account for party in rows.parties}
    for batch in batched(sorted(party_accounts)):
        query = select(accounts.account, accounts.participant).where(accounts.account.in_(batch))
        bank_by_account.update(connection.execute(query).all())
    for party in rows.parties:
        party.bank = bank_by_account[party.account]
    insert_rows(connection, tables.waits, rows.waits)
    insert_structs(connection, tables.pending.bodies, rows.bodies)
    insert_structs(connection, tables.pending.parties, rows.parties)
    insert_structs(connection, tables.pending.mismatches, rows.mismatches)
    write_pauses(connection, tables, rows.pauses)
    waits = tables.waits
    position_param = bindparam("its_place", type_=Number)
    updates = (
        (waits, rows.decisions, {"first_decision": waits.c.decision, "decision": position_param}),
        (waits, rows.ends, {"ended": position_param}),
        (tables.pending.parties, rows.ends, {"ended": position_param}),
    )
    for table, changes, values in updates:
        if changes:
            statement = update(table).where(table.c.digest == bindparam("its_digest"))
            parameters = [
                {"its_digest": digest, "its_place": position} for digest, position in changes
            ]
            connection.execute(statement.values(values), parameters)
