"""Writes limit rows, bank roles, customers and restrictions.

These changes are rare, so each is applied in ledger order directly to the tables. No transaction
announces the restriction that a screening hit creates. It is derived from the payment's findings
or from its pause, with the ledger's own functions.
"""

from collections.abc import Iterable, Sequence
from typing import NamedTuple

import msgspec
from sqlalchemy import ColumnElement, Connection, Table, delete, func, insert, or_, select, update

from tallystick.contracts.aml.control_state import ControlState
from tallystick.contracts.aml.measures import MEASURES, Source, decode_rule_number
from tallystick.contracts.aml.measures.definition import Attempt
from tallystick.contracts.aml.profile import MISSING
from tallystick.contracts.aml.restriction_changes import (
    OVERFLOW_REFERENCE,
    RestrictionChange,
    covers_seizure,
    plan_payment_block,
    plan_restriction_changes,
    plan_screening_block,
    plan_seizure_deduction,
)
from tallystick.contracts.aml.rule_outcome import REJECT
from tallystick.contracts.attestations import decode_assessment
from tallystick.contracts.authorization import ROOT_SERIAL
from tallystick.contracts.blocked_amounts import build_attempts
from tallystick.contracts.protocol_levels import LEVELS, NEWEST, Level
from tallystick.network.proofs.control_records import Restriction
from tallystick.network.proofs.governance_records import SCORE_MAX, SETTLEMENT_ACCOUNT
from tallystick.network.wire import bounds
from tallystick.network.wire.transactions import (
    NO_ACCOUNT,
    Attest,
    ChangeBank,
    ChangePolicy,
    LinkCustomer,
    RaiseLevel,
    Restrict,
    Seize,
    Transaction,
    UnlinkCustomer,
)
from tallystick.network.wire.transactions.codec import kind_number
from tallystick.network.wire.transactions.controls import NOT_ASSESSED
from tallystick.services.books.index.projection.writer_cache import (
    TOTALS_MAX,
    RestrictionTotals,
    WriterCache,
)
from tallystick.services.database.blocks.decoded_transactions import RawFinding
from tallystick.services.database.cursor import INDEX_BITS
from tallystick.services.database.queries.restriction_lookup import (
    reference_condition,
    sum_restrictions,
)
from tallystick.services.database.tables.controls import NO_ROWS, decode_rows
from tallystick.services.database.tables.ledger import Tables, id_suffix
from tallystick.services.sql.bulk_insert import Row, build_row, insert_row, insert_rows


class ScreeningHit(NamedTuple):
    """What a payment with a screening hit would have paid in one asset."""

    kind: int
    asset: str
    attempt: Attempt
    balance_minor: int
    sources: frozenset[int]
    """The `Source` of each limit row that rejected the payment because of the hit."""


class ControlEvent(NamedTuple):
    """A settled transaction that changes controls, or a payment that a screening hit stopped."""

    position: int
    transaction: Transaction
    hits: tuple[ScreeningHit, ...] = ()
    paused_digest: bytes = b""
    """The digest of a paused payment that has returned its reserved funds."""


def find_screening_sources(findings: Iterable[RawFinding], action: int = REJECT) -> frozenset[int]:
    """Return the `Source` of each finding with which a screening hit caused `action`."""
    rejections = (
        finding
        for finding in findings
        if finding.outcome == action and finding.observed_minor != MISSING
    )
    rules = filter(None, (decode_rule_number(finding.rule) for finding in rejections))
    return frozenset(rule.source for rule in rules if rule.measure.blocks_amount)


def build_attestation_rows(table: Table, position: int, attest: Attest) -> list[Row]:
    """Return the row of a settled attestation, or no row if no limit row can read it."""
    assessment = decode_assessment(attest.subject, attest.value)
    if assessment == NOT_ASSESSED:
        return []
    score = None if assessment.score is None else min(assessment.score, SCORE_MAX)
    return [
        build_row(
            table,
            position=position,
            digest_end=id_suffix(attest.id),
            service=attest.account,
            until_ms=attest.valid_until_ms,
            score=score,
            screening_hit=assessment.screening_hit,
            monitoring_hold=assessment.monitoring_hold,
        )
    ]


def write_controls(
    connection: Connection, cache: WriterCache, events: Sequence[ControlEvent]
) -> None:
    """Apply the events of one batch. Its accounts and tier changes must already be written."""
    tables, totals = cache.tables, cache.restriction_totals
    if len(totals) > TOTALS_MAX:
        totals.clear()
    for position, transaction, hits, paused_digest in events:
        writer = _ControlWriter(connection, tables, position, transaction.account, totals)
        if isinstance(transaction, ChangePolicy):
            writer.apply_policy_change(transaction)
        elif isinstance(transaction, RaiseLevel):
            insert_row(
                connection, tables.controls.upgrades, position=position, level=transaction.level
            )
        elif isinstance(transaction, LinkCustomer):
            writer.link_customer(transaction)
        elif isinstance(transaction, UnlinkCustomer):
            connection.execute(
                delete(tables.controls.customers).filter_by(account=transaction.holder)
            )
        elif isinstance(transaction, Restrict | Seize):
            writer.apply_restriction(transaction)
        elif isinstance(transaction, ChangeBank):
            writer.vacate_roles(transaction.bank)
        elif paused_digest:
            writer.block_returned_funds(transaction, paused_digest)
        else:
            writer.block_screened_amounts(hits)


class _ControlWriter:
    """Writes the changes of the transaction that `sender` sent at position `at`."""

    def __init__(
        self,
        connection: Connection,
        tables: Tables,
        position: int,
        sender: bytes,
        totals: dict[bytes, RestrictionTotals],
    ) -> None:
        self._connection = connection
        self._tables = tables
        self._position = position
        self._sender = sender
        self._controls = tables.controls
        self._totals = totals

    def apply_policy_change(self, change: ChangePolicy) -> None:
        """Write a new version of each changed limit set, and a bank's role assignments."""
        bank = self._lookup_bank(self._sender) if change.for_bank else None
        table = self._controls.limit_sets
        columns = table.c
        for step, limit_set in enumerate(change.limit_sets):
            account = None if limit_set.holder == NO_ACCOUNT else limit_set.holder
            same_owner = (
                columns.bank == bank,
                columns.account == account,
                columns.asset == limit_set.asset,
            )
            close_current = update(table).where(
                *same_owner, columns.tier == limit_set.tier, columns.ended.is_(None)
            )
            previous_rows = self._connection.scalar(
                close_current.values(ended=self._position).returning(columns.limit_rows)
            )
            insert_row(
                self._connection,
                table,
                position=self._position,
                step=step,
                bank=bank,
                account=account,
                asset=limit_set.asset,
                tier=limit_set.tier,
                limit_rows=msgspec.msgpack.encode(limit_set.rows),
                rows_before=previous_rows or NO_ROWS,
                actor=self._sender,
            )
        if change.for_bank:
            for role in change.roles:
                self._write_role(
                    bank, role.role, None if role.holder == NO_ACCOUNT else role.holder
                )

    def _write_role(self, bank: int | None, role: str, holder: bytes | None) -> None:
        table, position = self._controls.bank_roles, self._position
        insert_row(self._connection, table, bank=bank, position=position, role=role, holder=holder)

    def vacate_roles(self, bank: int) -> None:
        """Write the end of a bank's role assignments, if a key recovery ends them at this level."""
        if not self._read_level().binds_grants:
            return
        table = self._controls.bank_roles
        query = select(table.c.role, table.c.holder).where(table.c.bank == bank)
        holders = {
            row.role: row.holder
            for row in self._connection.execute(query.order_by(table.c.position))
        }
        for role, holder in holders.items():
            if holder:
                self._write_role(bank, role, None)

    def link_customer(self, link: LinkCustomer) -> None:
        table = self._controls.customers
        bank = self._lookup_bank(self._sender)
        linked_query = select(table.c.account).where(table.c.account.in_(link.holders))
        new_accounts = set(link.holders).difference(self._connection.scalars(linked_query))
        values = {"bank": bank, "customer": link.customer, "position": self._position}
        rows = [build_row(table, account=account, **values) for account in sorted(new_accounts)]
        insert_rows(self._connection, table, rows)

    def apply_restriction(self, change: Restrict | Seize) -> None:
        bank = self._lookup_bank(change.holder)
        subject = bytes(change.holder)
        if isinstance(change, Restrict) and change.whole_customer:
            links = self._controls.customers.c
            customer_query = select(links.customer).where(links.account == change.holder)
            subject = self._connection.execute(customer_query).scalar_one()
        state = self._load_restrictions(bank, subject, [change.reference])
        if isinstance(change, Restrict):
            height = self._position >> INDEX_BITS
            updates = plan_restriction_changes(
                state, change, height, per_asset=self._read_level().binding_orders
            )
        else:
            reduction = (
                plan_seizure_deduction(state, change) if covers_seizure(state, change) else None
            )
            updates = [] if reduction is None else [reduction]
        for step, restriction_change in enumerate(updates):
            self._write_restriction_version(
                (bank, subject), state, restriction_change, kind_number(change), step
            )

    def block_screened_amounts(self, hits: Sequence[ScreeningHit]) -> None:
        """Write the restrictions with which screening hits block amounts of the sender."""
        bank = self._lookup_bank(self._sender)
        is_pooled = self._is_bank_owned_account(bank)
        level, totals = self._read_level(), self._read_totals()
        for step, hit in enumerate(hits):
            if len(hits) > 1 and not self._is_hit_caused_by_asset(bank, hit):
                continue
            state = self._load_for_block(bank, hit.attempt.digest, is_pooled, level)
            free_minor = hit.balance_minor - totals.blocked_minor[hit.asset]
            height = self._position >> INDEX_BITS
            change = plan_screening_block(
                state,
                hit.asset,
                hit.attempt,
                free_minor,
                height,
                is_pooled=is_pooled,
                per_asset=level.binding_orders,
                overflows=level.guards_pending,
                only_funded=level.blocks_only_funded,
                count=totals.count if level.separates_blocks else None,
            )
            if change is not None:
                self._write_restriction_version((bank, self._sender), state, change, hit.kind, step)

    def block_returned_funds(self, payment: Transaction, digest: bytes) -> None:
        """Write the blocks on the funds that a paused payment returned, if this level has them."""
        level = self._read_level()
        if not level.guards_pending:
            return
        bank = self._lookup_bank(self._sender)
        is_pooled = self._is_bank_owned_account(bank)
        height = self._position >> INDEX_BITS
        for step, (asset, attempt) in enumerate(build_attempts(payment, digest).items()):
            state = self._load_for_block(bank, digest, is_pooled, level)
            count = self._read_totals().count if level.separates_blocks else None
            change = plan_payment_block(
                state, asset, attempt, height, is_pooled=is_pooled, count=count
            )
            if change is not None:
                self._write_restriction_version(
                    (bank, self._sender), state, change, kind_number(payment), step
                )

    def _read_level(self) -> Level:
        number = self._connection.scalar(select(func.max(self._controls.upgrades.c.level)))
        return LEVELS[min(number or 1, NEWEST)]

    def _is_hit_caused_by_asset(self, bank: int, hit: ScreeningHit) -> bool:
        """Return whether a row for this asset caused the hit. Findings do not name their asset."""
        accounts = self._tables.accounts.c
        tiers = self._tables.tiers.c
        number, tier = self._connection.execute(
            select(accounts.number, accounts.tier).where(accounts.account == self._sender)
        ).one()
        later_changes = select(tiers.before).where(
            tiers.account == number, tiers.position > self._position
        )
        tier_at_position = self._connection.scalar(later_changes.order_by(tiers.position).limit(1))
        if tier_at_position is not None:
            tier = tier_at_position
        limit_sets = self._controls.limit_sets.c
        matches_tier = limit_sets.account.is_(None) & (limit_sets.tier == tier)
        owner_filters: dict[int, ColumnElement[bool]] = {
            Source.NETWORK: matches_tier & limit_sets.bank.is_(None),
            Source.BANK: matches_tier & (limit_sets.bank == bank),
            Source.ACCOUNT: limit_sets.account == self._sender,
        }
        encoded_sets = self._connection.scalars(
            select(limit_sets.limit_rows).where(
                or_(*(owner_filters[source] for source in sorted(hit.sources))),
                limit_sets.asset == hit.asset,
                limit_sets.ended.is_(None),
            )
        )
        rows = [row for encoded in encoded_sets for row in decode_rows(encoded)]
        return any(row.action == REJECT and MEASURES[row.measure].blocks_amount for row in rows)

    def _is_bank_owned_account(self, bank: int) -> bool:
        """Return whether the sender is its bank's root account or settlement account."""
        accounts, roles = self._tables.accounts.c, self._controls.bank_roles.c
        serial_query = select(accounts.serial).where(accounts.account == self._sender)
        holder_query = select(roles.holder).where(
            roles.bank == bank, roles.role == SETTLEMENT_ACCOUNT
        )
        current_holder = self._connection.scalar(
            holder_query.order_by(roles.position.desc()).limit(1)
        )
        return bool(
            self._connection.scalar(serial_query) == ROOT_SERIAL or current_holder == self._sender
        )

    def _lookup_bank(self, account: bytes) -> int:
        accounts = self._tables.accounts.c
        query = select(accounts.participant).where(accounts.account == account)
        return int(self._connection.execute(query).scalar_one())

    def _read_totals(self) -> RestrictionTotals:
        """Return the sender's totals, which are read once and then follow each change."""
        if self._sender not in self._totals:
            totals = self._totals[self._sender] = RestrictionTotals()
            for group in sum_restrictions(self._connection, self._tables, self._sender):
                totals.count += 0 if group.by_authority else group.entries
                totals.blocked_minor[group.asset] += group.amount_minor
        return self._totals[self._sender]

    def _load_for_block(
        self, bank: int, digest: bytes, is_pooled: bool, level: Level
    ) -> ControlState:
        """Return at least those of the sender's restrictions that can take a payment's amount."""
        references = None
        if is_pooled and level.separates_blocks:
            is_full = self._read_totals().count >= bounds.POOLED_BLOCKS_MAX
            references = [digest, OVERFLOW_REFERENCE] if is_full else [digest]
        return self._load_restrictions(bank, self._sender, references)

    def _load_restrictions(
        self, bank: int, subject: bytes, references: Sequence[bytes] | None
    ) -> ControlState:
        """Return the restrictions in force on an account or customer, in the ledger's order."""
        table = self._controls.restrictions
        state = ControlState()
        query = select(table).filter_by(ended=None)
        if references is None:
            query = query.filter_by(subject=subject, bank=bank)
        else:
            query = query.where(reference_condition(table, bank, subject, references))
        query = query.where(table.c.flags != 0).order_by(table.c.position, table.c.step)
        rows = self._connection.execute(query)
        state.restrictions = tuple(
            Restriction(
                row.by_authority,
                row.reference,
                row.flags,
                row.asset,
                row.amount_minor,
                height=0,
                account=b"",
                creditor=row.creditor,
            )
            for row in rows
        )
        return state

    def _write_restriction_version(
        self,
        owner: tuple[int, bytes],
        state: ControlState,
        change: RestrictionChange,
        kind: int,
        step: int,
    ) -> None:
        table = self._controls.restrictions
        bank, subject = owner
        before, after = change
        key = {
            "bank": bank,
            "subject": subject,
            "by_authority": after.by_authority,
            "reference": after.reference,
        }
        is_replaced = table.c.flags == 0
        if before is not None:
            is_replaced |= table.c.asset == before.asset
        close_current = update(table).filter_by(by_authority=after.by_authority, ended=None)
        close_current = close_current.where(
            reference_condition(table, bank, subject, [after.reference]), is_replaced
        )
        self._connection.execute(close_current.values(ended=self._position))
        self._connection.execute(
            insert(table).values(
                **key,
                position=self._position,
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
        if subject in self._totals:
            self._totals[subject].add(before, -1)
            self._totals[subject].add(after, 1)
