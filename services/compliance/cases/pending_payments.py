"""Finds a bank's own pending payments, and the sanctions hits that concern them.

A hit concerns a payment if it was found when the payment was screened, or if it is on one of the
payment's accounts or on another account of the same customer.
"""

from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from functools import lru_cache
from itertools import product
from typing import Any, Final, NamedTuple

from sqlalchemy import Row, Select, bindparam, func, or_, select

from tallystick.network.proofs.pending_records import PendingState
from tallystick.network.wire.transactions import Instruction
from tallystick.network.wire.transactions.codec import NUMBER_BY_KIND
from tallystick.services.compliance.screening.hits import HitState, has_bank, load_hits
from tallystick.services.database.cursor import decode_position
from tallystick.services.database.queries.pauses import load_pauses
from tallystick.services.database.queries.periods import get_block_time_ms
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.tables.alerts import ALERTS
from tallystick.services.database.tables.ledger import Tables
from tallystick.services.database.tables.screening import BLOCKED, HITS
from tallystick.services.database.visibility import ComplianceDetail, Viewer
from tallystick.services.sql.batches import batched

CLEARED_MARGIN_MS: Final = 60_000
"""How long after a hit was cleared a payment may have begun and still been paused by it. This
allows for the difference between the books service's clock and block time.
"""


class PendingLeg(NamedTuple):
    """One leg that a pending payment's payer pays."""

    payee: bytes
    asset: str
    amount_minor: int


@dataclass(frozen=True, slots=True)
class BankPayment:
    """A pending payment of one of the bank's accounts."""

    position: int
    digest: bytes
    payer: bytes
    id: bytes
    is_instruction: bool
    state: PendingState
    until_ms: int
    legs: tuple[PendingLeg, ...]
    reference: bytes = b""
    """The payment request that it pays, or the payment that it refunds."""


class PaymentHit(NamedTuple):
    """An uncleared hit, as the page of a pending payment shows it."""

    state: HitState
    name: str = ""
    case_number: int | None = None
    """With `name`, only for the bank's compliance officers."""


def list_pending_payments(
    snapshot: ReadSnapshot, bank: int, after_position: int, limit: int | None
) -> list[BankPayment]:
    """Return the bank's pending payments that began after a position, oldest first."""
    query = _select_pending_digests(snapshot.tables, bank, limit)
    digests = snapshot.connection.scalars(query, {"after": after_position}).all()
    return load_pending_payments(snapshot, bank, digests)


def load_pending_payments(
    snapshot: ReadSnapshot, bank: int, digests: Sequence[bytes]
) -> list[BankPayment]:
    """Return those of these payments that are the bank's and still pending, oldest first."""
    query = _select_payment_legs(snapshot.tables, bank)
    rows_by_position: dict[int, list[Row[Any]]] = defaultdict(list)
    for batch in batched(digests):
        for row in snapshot.connection.execute(query, {"digests": batch}):
            rows_by_position[row.position].append(row)
    return [_build_payment(rows) for _, rows in sorted(rows_by_position.items())]


def find_paused_digests(snapshot: ReadSnapshot, payments: Sequence[BankPayment]) -> set[bytes]:
    """Return the digests of those of these payments that are paused."""
    digests = {
        item.payer + item.id if item.is_instruction else item.digest: item.digest
        for item in payments
    }
    return {digests[key] for key in load_pauses(snapshot.connection, snapshot.tables, digests)}


def find_pending_hits(
    snapshot: ReadSnapshot, bank: int, digests: Collection[bytes] | None = None
) -> dict[bytes, dict[bytes, HitState]]:
    """Return the state of each hit by its id, for each of the bank's pending payments that has any.

    A cleared hit is left out for payments that began after it was cleared. `digests` selects
    payments.
    """
    direct_query, *account_queries = _build_hit_queries(snapshot.tables, bank, digests is not None)
    hits: dict[bytes, dict[bytes, HitState]] = defaultdict(dict)
    batches = [{}] if digests is None else [{"digests": batch} for batch in batched(digests)]
    for query, batch in product((direct_query, *account_queries), batches):
        for row in snapshot.connection.execute(query, batch).all():
            if (
                query is direct_query
                or row.state != "cleared"
                or _was_pending_by(snapshot, row.position, row.decided_ms + CLEARED_MARGIN_MS)
            ):
                hits[row.digest][row.id] = row.state
    return dict(hits)


def list_payment_hits(
    snapshot: ReadSnapshot, viewer: Viewer, digest: bytes, compliance: bool
) -> list[PaymentHit]:
    """Return the uncleared hits on a pending payment of the viewer's bank.

    A customer and another bank see none. `compliance` is whether the viewer has that scope.
    """
    if (bank := viewer.bank) is None:
        return []
    states = find_pending_hits(snapshot, bank, [digest]).get(digest, {})
    return describe_hits(snapshot, viewer, digest, states, compliance)


def describe_hits(
    snapshot: ReadSnapshot,
    viewer: Viewer,
    digest: bytes,
    states: Mapping[bytes, HitState],
    compliance: bool,
) -> list[PaymentHit]:
    """Return the uncleared ones of a payment's hits, with names and cases only for officers."""
    if (bank := viewer.bank) is None:
        return []
    uncleared_states = {hit_id: state for hit_id, state in states.items() if state != "cleared"}
    is_officer = viewer.can_see_compliance(ComplianceDetail.CASES, compliance=compliance)
    if not is_officer or snapshot.vault is None:
        return [PaymentHit(state) for state in sorted(set(uncleared_states.values()))]
    case_query = select(ALERTS.c.case_number).where(ALERTS.c.bank == bank)
    case_query = case_query.where(or_(ALERTS.c.digest.is_(None), ALERTS.c.digest == digest))
    case_query = case_query.where(ALERTS.c.case_number.is_not(None)).order_by(
        ALERTS.c.number.desc()
    )
    return [
        PaymentHit(
            hit.state,
            hit.party.display_name,
            snapshot.connection.scalar(case_query.where(ALERTS.c.person == hit.person).limit(1)),
        )
        for hit in load_hits(snapshot.connection, snapshot.vault, bank, uncleared_states)
    ]


@lru_cache(maxsize=16)
def select_pending_legs(tables: Tables, bank: int) -> Select[Any]:
    """Return a query for the legs of the bank's pending payments, with the payer's account."""
    waits = tables.waits
    payers = tables.accounts.alias("payers")
    return (
        select(waits, payers.c.account.label("payer_account"))
        .join_from(waits, payers, payers.c.number == waits.c.payer)
        .where(waits.c.ended.is_(None), payers.c.participant == bank)
    )


@lru_cache(maxsize=16)
def _select_pending_digests(tables: Tables, bank: int, limit: int | None) -> Select[Any]:
    waits = tables.waits.c
    query = select_pending_legs(tables, bank).where(waits.position > bindparam("after"))
    digests = query.with_only_columns(waits.digest, waits.position).distinct()
    return digests.order_by(waits.position).limit(limit)


@lru_cache(maxsize=16)
def _select_payment_legs(tables: Tables, bank: int) -> Select[Any]:
    waits, payments = tables.waits.c, tables.payments.c
    payees = tables.accounts.alias("payees")
    return (
        select_pending_legs(tables, bank)
        .add_columns(payments.id, payments.kind, tables.assets.c.code)
        .add_columns(payees.c.account.label("payee_account"))
        .join(tables.payments, (payments.position == waits.position) & (payments.leg == waits.leg))
        .join(payees, payees.c.number == waits.payee)
        .join(tables.assets, tables.assets.c.number == waits.asset)
        .where(waits.digest.in_(bindparam("digests", expanding=True)))
        .order_by(waits.leg)
    )


@lru_cache(maxsize=32)
def _build_hit_queries(tables: Tables, bank: int, by_digest: bool) -> tuple[Select[Any], ...]:
    """Return the queries for hits on the payment, its payer and its payee. Every page of a reviewer
    runs them, and building them takes longer than that.
    """
    waits = tables.waits.c
    pending_legs = select_pending_legs(tables, bank)
    screened_legs = pending_legs.join(BLOCKED, BLOCKED.c.digest == waits.digest)
    queries = [screened_legs.join(HITS, HITS.c.id == BLOCKED.c.hit).where(has_bank(bank))]
    accounts, links = tables.accounts, tables.controls.customers
    own_link, other_link = links.alias("own_link"), links.alias("other_link")
    is_linked = (own_link.c.account == accounts.c.account) & (own_link.c.bank == bank)
    is_same_customer = (other_link.c.bank == bank) & (other_link.c.customer == own_link.c.customer)
    hit_account = func.coalesce(other_link.c.account, accounts.c.account)
    # An inner join, or a plainer filter, would let SQLite start from all of the bank's hits.
    queries += [
        pending_legs.join(accounts, accounts.c.number == party)
        .outerjoin(own_link, is_linked)
        .outerjoin(other_link, is_same_customer)
        .outerjoin(HITS, (HITS.c.bank == bank) & (HITS.c.account == hit_account))
        .where(func.coalesce(HITS.c.state, "") != "")
        for party in (waits.payer, waits.payee)
    ]
    if by_digest:
        has_digest = waits.digest.in_(bindparam("digests", expanding=True))
        queries = [query.where(has_digest) for query in queries]
    columns = waits.digest, waits.position, HITS.c.id, HITS.c.state, HITS.c.decided_ms
    return tuple(query.with_only_columns(*columns) for query in queries)


def _was_pending_by(snapshot: ReadSnapshot, position: int, time_ms: int) -> bool:
    return get_block_time_ms(snapshot, decode_position(position).height) <= time_ms


def _build_payment(rows: Sequence[Row[Any]]) -> BankPayment:
    first = rows[0]
    return BankPayment(
        position=first.position,
        digest=first.digest,
        payer=first.payer_account,
        id=first.id,
        is_instruction=first.kind == NUMBER_BY_KIND[Instruction],
        state=PendingState(first.state),
        until_ms=first.until_ms,
        legs=tuple(PendingLeg(row.payee_account, row.code, row.amount_minor) for row in rows),
        reference=first.request or b"",
    )
