"""Writes limit rows, bank roles, customers and restrictions.

These changes are rare, so each is applied in ledger order directly to the tables. No transaction
announces the restriction that a screening hit creates. It is derived from the payment's findings,
with the ledger's own functions.
"""

from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

import msgspec
from sqlalchemy import ColumnElement, Connection, func, insert, or_, select, update

from tallystick.contracts.aml.control_state import ControlState
from tallystick.contracts.aml.measures import MEASURES, Source, row_rule
from tallystick.contracts.aml.measures.definition import Attempt
from tallystick.contracts.aml.profile import MISSING
from tallystick.contracts.aml.restriction_changes import (
    RestrictionChange,
    after_restrict,
    after_screening_hit,
    after_seizure,
    covers_seizure,
)
from tallystick.contracts.aml.rule_outcome import REJECT
from tallystick.contracts.attestations import assessment_in
from tallystick.contracts.authorization import ROOT_SERIAL
from tallystick.contracts.protocol_levels import LEVELS
from tallystick.network.proofs.control_records import Restriction
from tallystick.network.proofs.governance_records import SCORE_MAX, SETTLEMENT_ACCOUNT
from tallystick.network.wire.transactions import (
    NO_ACCOUNT,
    Attest,
    ChangePolicy,
    LinkCustomer,
    RaiseLevel,
    Restrict,
    Seize,
    Transaction,
)
from tallystick.network.wire.transactions.codec import kind_of
from tallystick.network.wire.transactions.controls import NOT_ASSESSED, LimitRow
from tallystick.services.books.cursor import INDEX_BITS
from tallystick.services.books.projection.bulk_insert import insert_rows
from tallystick.services.books.projection.decoded_transactions import RawFinding
from tallystick.services.books.tables import Tables, id_ends

decode_rows: Final = msgspec.msgpack.Decoder(tuple[LimitRow, ...]).decode
"""Decodes the columns `limit_rows` and `rows_before`."""
NO_ROWS: Final = msgspec.msgpack.encode(())


class ScreeningHit(NamedTuple):
    """What a payment with a screening hit would have paid in one asset."""

    kind: int
    asset: str
    attempt: Attempt
    balance_minor: int
    sources: frozenset[int]
    """The `Source` of each limit row that rejected the payment because of the hit."""


class ControlEvent(NamedTuple):
    """A settled transaction that changes controls, or a rejected payment with screening hits."""

    position: int
    transaction: Transaction
    hits: tuple[ScreeningHit, ...] = ()


def screening_sources(findings: Iterable[RawFinding]) -> frozenset[int]:
    """Return the `Source` of each finding that blocks the payment's amount."""
    rejecting = (f for f in findings if f.outcome == REJECT and f.observed_minor != MISSING)
    rules = filter(None, (row_rule(each.rule) for each in rejecting))
    return frozenset(rule.source for rule in rules if rule.measure.blocks_amount)


def attestation_rows(at: int, attest: Attest) -> list[tuple[object, ...]]:
    """Return the row of a settled attestation, or no row if no limit row can read it."""
    said = assessment_in(attest.subject, attest.value)
    if said == NOT_ASSESSED:
        return []
    score = None if said.score is None else min(said.score, SCORE_MAX)
    return [(at, *id_ends([attest.id]), attest.account, attest.valid_until_ms, score, *said[1:])]


def binding_orders_position(connection: Connection, tables: Tables) -> int | None:
    """Return the position after which `Level.binding_orders` applies, if it has been reached."""
    upgrades = tables.controls.upgrades.c
    levels = [level.number for level in LEVELS.values() if level.binding_orders]
    first = select(func.min(upgrades.position)).where(upgrades.level.in_(levels))
    position: int | None = connection.scalar(first)
    return position


def write_controls(connection: Connection, tables: Tables, events: Sequence[ControlEvent]) -> None:
    """Apply the events of one batch. Its accounts and tier changes must already be written."""
    for at, transaction, hits in events:
        writer = _ControlWriter(connection, tables, at, transaction.account)
        if isinstance(transaction, ChangePolicy):
            writer.change_policy(transaction)
        elif isinstance(transaction, RaiseLevel):
            insert_rows(connection, tables.controls.upgrades, [(at, transaction.level)])
        elif isinstance(transaction, LinkCustomer):
            writer.link(transaction)
        elif isinstance(transaction, Restrict | Seize):
            writer.restrict(transaction)
        else:
            writer.block(hits)


class _ControlWriter:
    """Writes the changes of the transaction that `sender` sent at position `at`."""

    def __init__(self, connection: Connection, tables: Tables, at: int, sender: bytes) -> None:
        self._connection, self._tables, self._at, self._sender = connection, tables, at, sender
        self._controls = tables.controls

    def change_policy(self, change: ChangePolicy) -> None:
        bank = self._bank_of(self._sender) if change.for_bank else None
        table, columns = self._controls.limit_sets, self._controls.limit_sets.c
        for step, each in enumerate(change.limit_sets):
            account = None if each.holder == NO_ACCOUNT else each.holder
            same = columns.bank == bank, columns.account == account, columns.asset == each.asset
            current = update(table).where(*same, columns.tier == each.tier, columns.ended.is_(None))
            before = self._connection.scalar(
                current.values(ended=self._at).returning(columns.limit_rows)
            )
            rows = msgspec.msgpack.encode(each.rows), before or NO_ROWS
            row = self._at, step, bank, account, each.asset, each.tier, *rows, self._sender, None
            insert_rows(self._connection, table, [row])
        roles = [
            (bank, self._at, each.role, None if each.holder == NO_ACCOUNT else each.holder)
            for each in change.roles
            if change.for_bank
        ]
        insert_rows(self._connection, self._controls.bank_roles, roles)

    def link(self, link: LinkCustomer) -> None:
        table, bank = self._controls.customers, self._bank_of(self._sender)
        linked = select(table.c.account).where(table.c.account.in_(link.holders))
        joining = set(link.holders).difference(self._connection.scalars(linked))
        rows = [(account, bank, link.customer, self._at) for account in sorted(joining)]
        insert_rows(self._connection, table, rows)

    def restrict(self, change: Restrict | Seize) -> None:
        bank, subject = self._bank_of(change.holder), bytes(change.holder)
        if isinstance(change, Restrict) and change.whole_customer:
            links = self._controls.customers.c
            linked = select(links.customer).where(links.account == change.holder)
            subject = self._connection.execute(linked).scalar_one()
        state = self._state(bank, subject)
        if isinstance(change, Restrict):
            height = self._at >> INDEX_BITS
            updates = after_restrict(state, change, height, per_asset=self._is_per_asset())
        else:
            reduction = after_seizure(state, change) if covers_seizure(state, change) else None
            updates = [] if reduction is None else [reduction]
        for step, entry in enumerate(updates):
            self._put((bank, subject), state, entry, kind_of(change), step)

    def block(self, hits: Sequence[ScreeningHit]) -> None:
        bank = self._bank_of(self._sender)
        state = self._state(bank, self._sender)
        is_pooled, per_asset = self._is_banks_own(bank), self._is_per_asset()
        for step, hit in enumerate(hits):
            if len(hits) > 1 and not self._is_screened(bank, hit):
                continue
            blocked_minor = sum(r.amount_minor for r in state.restrictions if r.asset == hit.asset)
            free_minor, height = hit.balance_minor - blocked_minor, self._at >> INDEX_BITS
            change = after_screening_hit(
                state,
                hit.asset,
                hit.attempt,
                free_minor,
                height,
                is_pooled=is_pooled,
                per_asset=per_asset,
            )
            if change is not None:
                self._put((bank, self._sender), state, change, hit.kind, step)

    def _is_per_asset(self) -> bool:
        """Return whether a reference can block several assets at this position."""
        return binding_orders_position(self._connection, self._tables) is not None

    def _is_screened(self, bank: int, hit: ScreeningHit) -> bool:
        """Return whether a row for this asset caused the hit. Findings do not name their asset."""
        accounts, tiers = self._tables.accounts.c, self._tables.tiers.c
        number, tier = self._connection.execute(
            select(accounts.number, accounts.tier).where(accounts.account == self._sender)
        ).one()
        later = select(tiers.before).where(tiers.account == number, tiers.position > self._at)
        before = self._connection.scalar(later.order_by(tiers.position).limit(1))
        sets = self._controls.limit_sets.c
        of_tier = sets.account.is_(None) & (sets.tier == (tier if before is None else before))
        owners: dict[int, ColumnElement[bool]] = {
            Source.NETWORK: of_tier & sets.bank.is_(None),
            Source.BANK: of_tier & (sets.bank == bank),
            Source.ACCOUNT: sets.account == self._sender,
        }
        found = self._connection.scalars(
            select(sets.limit_rows).where(
                or_(*(owners[each] for each in sorted(hit.sources))),
                sets.asset == hit.asset,
                sets.ended.is_(None),
            )
        )
        rows = [row for each in found for row in decode_rows(each)]
        return any(row.action == REJECT and MEASURES[row.measure].blocks_amount for row in rows)

    def _is_banks_own(self, bank: int) -> bool:
        """Return whether the sender is its bank's root account or settlement account."""
        accounts, roles = self._tables.accounts.c, self._controls.bank_roles.c
        serial = select(accounts.serial).where(accounts.account == self._sender)
        holder = select(roles.holder).where(roles.bank == bank, roles.role == SETTLEMENT_ACCOUNT)
        newest = self._connection.scalar(holder.order_by(roles.position.desc()).limit(1))
        return bool(self._connection.scalar(serial) == ROOT_SERIAL or newest == self._sender)

    def _bank_of(self, account: bytes) -> int:
        accounts = self._tables.accounts.c
        named = select(accounts.participant).where(accounts.account == account)
        return int(self._connection.execute(named).scalar_one())

    def _state(self, bank: int, subject: bytes) -> ControlState:
        """Return the restrictions in force on an account or customer, in the ledger's order."""
        table, state = self._controls.restrictions, ControlState()
        columns = table.c
        rows = self._connection.execute(
            select(table)
            .where(columns.subject == subject, columns.ended.is_(None), columns.bank == bank)
            .where(columns.flags != 0)
            .order_by(columns.position, columns.step)
        )
        state.restrictions = tuple(
            Restriction(
                r.by_authority, r.reference, r.flags, r.asset, r.amount_minor, 0, b"", r.creditor
            )
            for r in rows
        )
        return state

    def _put(
        self,
        owner: tuple[int, bytes],
        state: ControlState,
        change: RestrictionChange,
        kind: int,
        step: int,
    ) -> None:
        """Replace the current version of a restriction with the changed one."""
        table, (before, after) = self._controls.restrictions, change
        key = {
            "bank": owner[0],
            "subject": owner[1],
            "by_authority": after.by_authority,
            "reference": after.reference,
        }
        is_replaced = table.c.flags == 0
        if before is not None:
            is_replaced |= table.c.asset == before.asset
        current = update(table).filter_by(**key).where(table.c.ended.is_(None), is_replaced)
        self._connection.execute(current.values(ended=self._at))
        self._connection.execute(
            insert(table).values(
                **key,
                position=self._at,
                step=step,
                flags=after.flags,
                flags_before=0 if before is None else before.flags,
                asset=after.asset,
                amount_minor=after.amount_minor,
                creditor=after.creditor,
                kind=kind,
                actor=self._sender,
            )
        )
        state.replace_restriction(before, after)
