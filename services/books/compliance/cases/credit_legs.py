"""Reads what a bank has received from other banks, to find the credits without a message."""

from collections import Counter
from collections.abc import Sequence
from functools import lru_cache
from hashlib import sha256
from typing import Any, Final, NamedTuple

from sqlalchemy import ColumnElement, Select, Table, exists, select, tuple_

from tallystick.network.proofs.receipts import Status
from tallystick.services.books.compliance.cases.unlisted_hits import Credit
from tallystick.services.books.compliance.screening.hits import BlockedPayment
from tallystick.services.books.database.cursor import decode_position
from tallystick.services.books.database.read_snapshot import ReadSnapshot
from tallystick.services.books.database.visibility import Viewer
from tallystick.services.books.ethereum.digest_cache import DigestCache
from tallystick.services.books.index.projection.decoded_transactions import ISSUE, SEIZE
from tallystick.services.books.queries.bank_accounts import list_pooled_accounts
from tallystick.services.books.queries.gaps import stop_before_gap

PAGE_MAX: Final = 2_000
"""Maximum number of payments read by one query."""


class CreditLeg(NamedTuple):
    """A settled leg of another bank's payment."""

    position: int
    id: bytes
    payer_bank: int
    commitment: bytes | None
    payer: bytes
    payee: bytes
    asset: str
    amount_minor: int
    is_repeated: bool
    """Whether an earlier leg from this payer has used up the message with this id and hash."""


def read_credit_legs(
    snapshot: ReadSnapshot, bank: int, condition: ColumnElement[bool], limit: int | None = None
) -> list[CreditLeg]:
    """Return a bank's credits whose rows of `payments` meet a condition, in ledger order."""
    tables = snapshot.tables
    query = _select_legs(tables.payments, tables.accounts, tables.assets, bank).where(condition)
    return [CreditLeg(*row) for row in snapshot.connection.execute(query.limit(limit))]


def read_credit_page(
    snapshot: ReadSnapshot, bank: int, after: int
) -> tuple[list[CreditLeg], int, bool]:
    """Return the next credits, the position to continue from, and whether more may follow."""
    viewer = Viewer("iso", participant=bank)
    snapshot, _ = stop_before_gap(snapshot, viewer, decode_position(after))
    position, last = snapshot.tables.payments.c.position, max(after, snapshot.last_position)
    legs = read_credit_legs(snapshot, bank, position.between(after + 1, last), PAGE_MAX)
    if has_more := len(legs) == PAGE_MAX:  # the page may end within a payment
        last = legs[-1].position
        legs += read_credit_legs(snapshot, bank, position == last)
    return legs, last, has_more


def build_credits(
    snapshot: ReadSnapshot, bank: int, legs: Sequence[CreditLeg], now_ms: int
) -> list[Credit]:
    """Add up each payment's legs by account and asset.

    Each sum needs its own reference. The bank's own account gets the payment's digest, because the
    ledger accepts no other there.
    """
    pooled_accounts, digests = list_pooled_accounts(snapshot, bank), DigestCache()
    totals = Counter[CreditLeg]()
    for leg in sorted(legs, key=lambda leg: leg.payee not in pooled_accounts):
        totals[leg._replace(amount_minor=0, is_repeated=False)] += leg.amount_minor
    by_reference: dict[bytes, Credit] = {}
    for leg, total_minor in totals.items():
        reference = digests.get_digest(snapshot.connection, decode_position(leg.position))
        while reference in by_reference:
            reference = sha256(reference).digest()
        blocked = BlockedPayment(reference, leg.payee, leg.id, leg.asset, total_minor, now_ms)
        by_reference[reference] = Credit(bank, leg.position, leg.payer, blocked)
    return list(by_reference.values())


@lru_cache(maxsize=2)
def _select_legs(payments: Table, accounts: Table, assets: Table, bank: int) -> Select[Any]:
    payer, payee = accounts.alias("payer"), accounts.alias("payee")
    leg, earlier = payments.c, payments.alias("earlier").c
    is_repeated = exists().where(
        *(earlier[name] == leg[name] for name in ("request", "id", "payer", "status")),
        tuple_(earlier.position, earlier.leg) < tuple_(leg.position, leg.leg),
    )
    return (
        select(leg.position, leg.id, payer.c.participant, leg.request, payer.c.account)
        .add_columns(payee.c.account, assets.c.code, leg.amount_minor, is_repeated)
        .join_from(payments, payer, payer.c.number == leg.payer)
        .join(payee, payee.c.number == leg.payee)
        .join(assets, assets.c.number == leg.asset)
        .where(
            leg.status == int(Status.SETTLED), leg.kind.not_in((ISSUE, SEIZE)), leg.amount_minor > 0
        )
        .where(payee.c.participant == bank, payer.c.participant != bank)
        .order_by(leg.position, leg.leg)
    )
