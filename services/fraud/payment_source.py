"""Reads payments from the books database in ledger order, each with the limit that applied to it.
This module never writes.
"""

from collections.abc import AsyncIterator, Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import lru_cache
from typing import Any, Final, NamedTuple

from msgspec.structs import replace
from sqlalchemy import ColumnElement, Select, Table, bindparam, func, select

from tallystick.network.proofs.governance_records import Limit
from tallystick.network.proofs.outcome_checks import UNAUTHORISED
from tallystick.network.proofs.receipts import INTERIM_STATUSES, Cause, Status
from tallystick.network.proofs.uetr_ids import parse_uetr_id
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Issue, Seize
from tallystick.network.wire.transactions.codec import NUMBER_BY_KIND
from tallystick.services.database.cursor import INDEX_BITS, last_block_position
from tallystick.services.database.markers import marker_condition
from tallystick.services.database.queries.active_limits import make_limits_lookup
from tallystick.services.database.queries.periods import height_expression
from tallystick.services.database.read_snapshot import Books, ReadSnapshot
from tallystick.services.database.shard_access import is_foreign_bank
from tallystick.services.database.tables.ledger import Tables, id_suffix
from tallystick.services.database.unknown_entries import known_row_condition
from tallystick.services.database.view_models import AsOf
from tallystick.services.fraud.feature_settings import FeatureSettings
from tallystick.services.fraud.payment_customers import CustomerLookup
from tallystick.services.fraud.payment_record import (
    NO_LIMIT,
    UNSPECIFIED,
    ObservedPayment,
    PaymentResult,
)
from tallystick.services.sql.batches import batched

BEFORE_ALL: Final = -1
"""The position before the first payment."""

_NOT_BY_PAYER: Final = (NUMBER_BY_KIND[Issue], NUMBER_BY_KIND[Seize])
"""The kinds that move money without the decision of an account holder."""
_UNAUTHORISED_REASONS: Final = [reason.number for reason in UNAUTHORISED]
"""Rejection reasons for payments that the payer did not authorize. These are skipped, so that an
attacker cannot alter another account's history.
"""
_SELF_TRANSFER: Final = RejectReason.SAME_ACCOUNT.number
"""A transfer to the payer's own account is not an attempt to pay."""
_NO_ASSET: Final = RejectReason.UNKNOWN_ASSET.number
"""Payments in an unknown asset stay excluded even if the asset is created later. Otherwise a replay
would see more payments than the live service did.
"""
_CAP_RULE: Final = 1
"""The number of rule R01, the per-payment limit."""


@dataclass(frozen=True, slots=True)
class PaymentBatch:
    """A batch of payments in ledger order."""

    payments: Sequence[ObservedPayment]
    until: int
    """The batch is complete up to this position."""
    as_of: AsOf
    """The latest block in the books database."""
    caps: Mapping[tuple[str, int], int]
    """The per-payment limits for the next block, by asset and tier."""
    changed: int
    """Position of the latest ledger change. When it advances, account tiers may have changed."""
    gap_ends: tuple[int, ...] = ()
    """The last block of each gap in the books, whose payments are in no batch."""

    @property
    def is_caught_up(self) -> bool:
        """Whether the batch reaches the end of the latest block."""
        return self.until >= last_block_position(self.as_of.height)


def fetch_payments_after(
    snapshot: ReadSnapshot, position: int, payments_max: int, with_parties: bool = False
) -> PaymentBatch:
    """Return up to `payments_max` payments after `position`, optionally with their parties.

    Each leg is one payment. A batch is longer if it would otherwise end between two legs.
    """
    columns = snapshot.tables.payments.c
    last_position = last_block_position(snapshot.as_of.height)
    query = _select_payments(snapshot.tables)
    limits = {"after": position, "until": last_position, "count": payments_max}
    rows = list(snapshot.connection.execute(query, limits))
    if len(rows) == payments_max:
        # Do not split the legs of the last transaction between two batches.
        remaining = query.where(columns.position == rows[-1].position, columns.leg > rows[-1].leg)
        rows += snapshot.connection.execute(remaining.limit(None), limits)
    get_caps = _make_payment_limit_lookup(make_limits_lookup(snapshot))
    payments = _build_payments(snapshot, rows, get_caps, with_parties)
    end_position = last_position if len(rows) < payments_max else rows[-1].position
    last_change_query = _select_last_position(snapshot.tables.changes)
    last_change_position = snapshot.connection.scalar(last_change_query) or 0
    next_block_caps = get_caps(snapshot.as_of.height + 1)
    return PaymentBatch(
        payments,
        end_position,
        snapshot.as_of,
        next_block_caps,
        last_change_position,
        tuple(gap.last for gap in snapshot.gaps),
    )


def fetch_ledger_end(snapshot: ReadSnapshot) -> PaymentBatch:
    """Return the empty batch after the latest block."""
    return fetch_payments_after(snapshot, last_block_position(snapshot.as_of.height), 1)


def fetch_payments_by_id(snapshot: ReadSnapshot, ids: Collection[bytes]) -> list[ObservedPayment]:
    """Return at least all outcomes of the payments with these ids, with parties, in order."""
    rows: list[Any] = []
    for suffixes in batched(set(map(id_suffix, ids))):
        has_id = snapshot.tables.payments.c.id_end.in_(suffixes)
        rows += snapshot.connection.execute(_select_legs(snapshot.tables).where(has_id))
    rows.sort(key=lambda row: (row.position, row.leg))
    get_caps = _make_payment_limit_lookup(make_limits_lookup(snapshot))
    return _build_payments(snapshot, rows, get_caps, with_parties=True)


def _build_payments(
    snapshot: ReadSnapshot,
    rows: Sequence[Any],
    get_caps: Callable[[int], Mapping[tuple[str, int], int]],
    with_parties: bool,
) -> list[ObservedPayment]:
    payments, sources = [], []
    for row in rows:
        row_position, time_ms, payer_id, payee_id, code, amount, status, cause, *details = row
        tier, bank, digest_end, payee_bank, payee_tier, leg, *source = details
        result = _classify_outcome(status, cause)
        if result is not None:
            height = row_position >> INDEX_BITS
            limit = get_caps(height).get((code, tier), NO_LIMIT)
            sources.append(source)
            payments.append(
                ObservedPayment(
                    row_position,
                    time_ms,
                    payer_id,
                    payee_id,
                    code,
                    amount,
                    result,
                    limit,
                    bank,
                    digest_end,
                    payee_bank=payee_bank,
                    tier=tier,
                    payee_tier=payee_tier,
                    leg=leg,
                )
            )
    return (
        list(_add_parties(snapshot, payments, sources)) if with_parties and payments else payments
    )


def _add_parties(
    snapshot: ReadSnapshot, payments: Sequence[ObservedPayment], sources: Sequence[Sequence[bytes]]
) -> Iterator[ObservedPayment]:
    """`sources` has each payment's id and its commitment to a message."""
    accounts = {account for payment in payments for account in (payment.payer, payment.payee)}
    lookup = CustomerLookup(snapshot, {id_ for id_, _ in sources}, accounts)
    for payment, (id_, commitment) in zip(payments, sources, strict=True):
        observed = lookup.add_parties(payment, id_, payment.position)
        is_missing = (
            commitment and not lookup.has_message(id_, payment.payer) and parse_uetr_id(id_)
        )
        if is_missing and payment.result.moves_money and payment.bank != payment.payee_bank:
            observed = replace(observed, missing_message=id_)
        yield observed


@lru_cache(maxsize=2)
def _select_payments(tables: Tables) -> Select[*tuple[Any, ...]]:
    """Build the query for `count` legs between the positions `after` and `until`, in order."""
    columns = tables.payments.c
    in_range = columns.position > bindparam("after"), columns.position <= bindparam("until")
    query = _select_legs(tables).where(*in_range)
    return query.order_by(columns.position, columns.leg).limit(bindparam("count"))


@lru_cache(maxsize=2)
def _select_legs(tables: Tables) -> Select[*tuple[Any, ...]]:
    payments, blocks, assets = tables.payments, tables.blocks, tables.assets
    payer, payee = tables.accounts.alias("payers"), tables.accounts.alias("payees")
    columns = payments.c
    return (
        select(
            columns.position,
            blocks.c.time_ms,
            payer.c.account,
            payee.c.account,
            assets.c.code,
            columns.amount_minor,
            columns.status,
            columns.cause,
            func.coalesce(_tier_at_payment(tables, payer.c.number, payer.c.tier), UNSPECIFIED),
            payer.c.participant,
            columns.digest_end,
            func.coalesce(payee.c.participant, UNSPECIFIED),
            func.coalesce(_tier_at_payment(tables, payee.c.number, payee.c.tier), UNSPECIFIED),
            columns.leg,
            columns.id,
            columns.request,
        )
        .join_from(payments, blocks, blocks.c.height == height_expression(columns.position))
        .join(payer, payer.c.number == columns.payer)
        .join(payee, payee.c.number == columns.payee)
        .join(assets, assets.c.number == columns.asset)
        .where(
            columns.kind.not_in(_NOT_BY_PAYER),
            known_row_condition(payments),
            ~marker_condition(payments),
            columns.reason.not_in([*_UNAUTHORISED_REASONS, _NO_ASSET, _SELF_TRANSFER]),
            payer.c.participant.is_not(None),
            assets.c.exponent.is_not(None),
        )
    )


@lru_cache(maxsize=2)
def _select_last_position(changes: Table) -> Select[*tuple[Any, ...]]:
    return select(func.max(changes.c.position))


def poll_payments(snapshot: ReadSnapshot, position: int, payments_max: int) -> PaymentBatch | None:
    """Return the next batch of payments after a ledger position, or None if there is no new block.

    Finding no new block costs a tenth as much as a call to `fetch_payments_after`.
    """
    is_caught_up = position >= last_block_position(snapshot.as_of.height)
    if is_caught_up:
        return None
    return fetch_payments_after(snapshot, position, payments_max, with_parties=True)


async def iter_payment_batches(
    books: Books,
    payments_max: int,
    settings: FeatureSettings | None = None,
    with_parties: bool = False,
) -> AsyncIterator[Sequence[ObservedPayment]]:
    """Yield all payments in the books database, in batches of up to `payments_max`, with the
    thresholds and kinds of customer in `settings`.
    """
    until = BEFORE_ALL
    while True:
        batch = await books.run_query(fetch_payments_after, until, payments_max, with_parties)
        yield batch.payments if settings is None else list(map(settings.apply, batch.payments))
        if batch.is_caught_up:
            return
        until = batch.until


class Payer(NamedTuple):
    """An account's current bank and tier."""

    bank: int
    tier: int
    is_foreign: bool = False
    """Whether another shard has the account's history, so that its payments cannot be scored."""


def fetch_payers(snapshot: ReadSnapshot, account_ids: Collection[bytes]) -> dict[bytes, Payer]:
    """Look up these accounts in the books database, and return the bank and limit tier of each one
    that exists.
    """
    accounts = snapshot.tables.accounts.c
    # A feed does not include the tiers of other banks' accounts.
    tier = func.coalesce(accounts.tier, UNSPECIFIED).label("tier")
    rows = snapshot.connection.execute(
        select(accounts.account, accounts.participant, tier).where(
            accounts.account.in_(account_ids), accounts.participant.is_not(None)
        )
    )
    return {
        row.account: Payer(row.participant, row.tier, is_foreign_bank(snapshot, row.participant))
        for row in rows
    }


def _tier_at_payment(
    tables: Tables, account: ColumnElement[int], tier: ColumnElement[int]
) -> ColumnElement[int]:
    """Return a SQL expression for the limit tier that an account had at the time of the payment.

    That is the tier before the first later change, or the current tier if it has not changed since.
    """
    tiers = tables.tiers.c
    previous_tier = (
        select(tiers.before)
        .where(tiers.account == account, tiers.position > tables.payments.c.position)
        .order_by(tiers.position)
        .limit(1)
        .correlate(tables.payments, account.table)
        .scalar_subquery()
    )
    return func.coalesce(previous_tier, tier)


def _make_payment_limit_lookup(
    limits_at: Callable[[int], tuple[Limit, ...]],
) -> Callable[[int], dict[tuple[str, int], int]]:
    """Return a function that maps a height to the per-payment limits by asset and tier."""

    @lru_cache(maxsize=2)
    def get_caps(height: int) -> dict[tuple[str, int], int]:
        return {
            (limit.asset, limit.tier): limit.limit_minor
            for limit in limits_at(height)
            if limit.rule == _CAP_RULE
        }

    return get_caps


def _classify_outcome(status: int, cause: int) -> PaymentResult | None:
    """Classify a payment outcome, or return None if it neither moved funds nor was a new payment
    attempt.
    """
    if cause != Cause.TRANSACTION:
        return PaymentResult.RELEASED if status == Status.SETTLED else None
    if status == Status.SETTLED:
        return PaymentResult.SETTLED
    return PaymentResult.PENDING if status in INTERIM_STATUSES else PaymentResult.REJECTED
