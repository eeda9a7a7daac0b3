"""Reads payments from the books database in ledger order, each with the limit that applied to it.
This module never writes.
"""

from collections.abc import AsyncIterator, Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from functools import lru_cache
from typing import Final, NamedTuple

from sqlalchemy import ColumnElement, func, select

from tallystick.network.proofs.governance_records import Limit
from tallystick.network.proofs.outcome_checks import UNAUTHORISED
from tallystick.network.proofs.receipts import INTERIM, Cause, Status
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Issue, Seize
from tallystick.network.wire.transactions.codec import NUMBER_OF
from tallystick.services.books.cursor import INDEX_BITS, last_position_in
from tallystick.services.books.markers import marker_condition
from tallystick.services.books.queries.active_limits import limits_by_height
from tallystick.services.books.queries.periods import height_in
from tallystick.services.books.read_snapshot import Books, ReadSnapshot
from tallystick.services.books.shard_access import is_foreign
from tallystick.services.books.unknown_entries import is_known
from tallystick.services.books.view_models import AsOf
from tallystick.services.fraud.feature_settings import FeatureSettings
from tallystick.services.fraud.payment_record import (
    NO_LIMIT,
    UNSPECIFIED,
    ObservedPayment,
    PaymentResult,
)

BEFORE_ALL: Final = -1
"""The position before the first payment."""

_NOT_BY_PAYER: Final = (NUMBER_OF[Issue], NUMBER_OF[Seize])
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
_CAP: Final = 1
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

    @property
    def is_level(self) -> bool:
        """Whether the batch reaches the end of the latest block."""
        return self.until >= last_position_in(self.as_of.height)


def payments_after(look: ReadSnapshot, position: int, payments_max: int) -> PaymentBatch:
    """Return up to `payments_max` payments after `position`.

    Each leg is one payment. A batch is longer if it would otherwise end between two legs.
    """
    payments, blocks = look.tables.payments, look.tables.blocks
    payer, payee = look.tables.accounts.alias("payers"), look.tables.accounts.alias("payees")
    assets, rows, newest = look.tables.assets, payments.c, last_position_in(look.as_of.height)
    wanted = (
        select(
            rows.position, blocks.c.time_ms, payer.c.account, payee.c.account, assets.c.code,
            rows.amount_minor, rows.status, rows.cause, _tier_then(look, payer.c.number, payer.c.tier),
            payer.c.participant, rows.digest_end, func.coalesce(payee.c.participant, UNSPECIFIED),
            func.coalesce(_tier_then(look, payee.c.number, payee.c.tier), UNSPECIFIED), rows.leg,
        )
        .join_from(payments, blocks, blocks.c.height == height_in(rows.position))
        .join(payer, payer.c.number == rows.payer)
        .join(payee, payee.c.number == rows.payee)
        .join(assets, assets.c.number == rows.asset)
        .where(
            rows.position > position,
            rows.position <= newest,
            rows.kind.not_in(_NOT_BY_PAYER),
            is_known(payments),
            ~marker_condition(payments),
            rows.reason.not_in([*_UNAUTHORISED_REASONS, _NO_ASSET, _SELF_TRANSFER]),
            payer.c.participant.is_not(None),
            assets.c.exponent.is_not(None),
        )
        .order_by(rows.position, rows.leg)
    )  # fmt: skip
    found = list(look.connection.execute(wanted.limit(payments_max)))
    if len(found) == payments_max:
        rest = wanted.where(rows.position == found[-1].position, rows.leg > found[-1].leg)
        found += look.connection.execute(rest)
    limits = _caps(limits_by_height(look))
    read = []
    for place, time_ms, payer_id, payee_id, code, amount, status, cause, tier, *others in found:
        bank, digest_end, payee_bank, payee_tier, leg = others
        went = _classify_outcome(status, cause)
        if went is not None:
            limit = limits(place >> INDEX_BITS).get((code, tier), NO_LIMIT)
            read.append(
                ObservedPayment(
                    place, time_ms, payer_id, payee_id, code, amount, went, limit, bank, digest_end,
                    payee_bank=payee_bank, tier=tier, payee_tier=payee_tier, leg=leg,
                )
            )  # fmt: skip
    until = newest if len(found) < payments_max else found[-1].position
    changed = look.connection.scalar(select(func.max(look.tables.changes.c.position))) or 0
    return PaymentBatch(read, until, look.as_of, limits(look.as_of.height + 1), changed)


def poll_payments(look: ReadSnapshot, position: int, payments_max: int) -> PaymentBatch | None:
    """Return the next batch of payments after a ledger position, or None if there is no new block.

    Finding no new block costs a tenth as much as a call to `payments_after`.
    """
    is_all = position >= last_position_in(look.as_of.height)
    return None if is_all else payments_after(look, position, payments_max)


async def all_payments(
    books: Books, payments_max: int, settings: FeatureSettings | None = None
) -> AsyncIterator[Sequence[ObservedPayment]]:
    """Yield all payments in the books database, in batches of up to `payments_max`, with the
    thresholds and kinds of customer in `settings`.
    """
    until = BEFORE_ALL
    while True:
        read = await books.ask(payments_after, until, payments_max)
        yield read.payments if settings is None else list(map(settings.apply, read.payments))
        if read.is_level:
            return
        until = read.until


class Payer(NamedTuple):
    """An account's current bank and tier."""

    bank: int
    tier: int
    is_foreign: bool = False
    """Whether another shard has the account's history, so that its payments cannot be scored."""


def payers(look: ReadSnapshot, wanted: Collection[bytes]) -> dict[bytes, Payer]:
    """Look up these accounts in the books database, and return the bank and limit tier of each one
    that exists.
    """
    accounts = look.tables.accounts.c
    rows = look.connection.execute(
        select(accounts.account, accounts.participant, accounts.tier).where(
            accounts.account.in_(wanted), accounts.participant.is_not(None)
        )
    )
    return {
        each.account: Payer(each.participant, each.tier, is_foreign(look, each.participant))
        for each in rows
    }


def _tier_then(
    look: ReadSnapshot, account: ColumnElement[int], tier: ColumnElement[int]
) -> ColumnElement[int]:
    """Return a SQL expression for the limit tier that an account had at the time of the payment.

    That is the tier before the first later change, or the current tier if it has not changed since.
    """
    tiers = look.tables.tiers.c
    before = (
        select(tiers.before)
        .where(tiers.account == account, tiers.position > look.tables.payments.c.position)
        .order_by(tiers.position)
        .limit(1)
        .correlate(look.tables.payments, account.table)
        .scalar_subquery()
    )
    return func.coalesce(before, tier)


def _caps(
    limits_at: Callable[[int], tuple[Limit, ...]],
) -> Callable[[int], dict[tuple[str, int], int]]:
    """Return a function that maps a height to the per-payment limits by asset and tier."""

    @lru_cache(maxsize=2)
    def caps(height: int) -> dict[tuple[str, int], int]:
        return {
            (each.asset, each.tier): each.limit_minor
            for each in limits_at(height)
            if each.rule == _CAP
        }

    return caps


def _classify_outcome(status: int, cause: int) -> PaymentResult | None:
    """Classify a payment outcome, or return None if it neither moved funds nor was a new payment
    attempt.
    """
    if cause != Cause.TRANSACTION:
        return PaymentResult.LET_GO if status == Status.SETTLED else None
    if status == Status.SETTLED:
        return PaymentResult.SETTLED
    return PaymentResult.WAITS if status in INTERIM else PaymentResult.REFUSED
