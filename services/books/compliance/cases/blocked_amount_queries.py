"""Joins the amounts that screening hits have blocked on the ledger with the decisions on the hits.

The next step is derived from both, so an interrupted release or seizure is listed until it is done.
"""

from collections.abc import Iterator
from dataclasses import dataclass, replace

from sqlalchemy import select

from tallystick.network.wire.errors import require_present
from tallystick.services.books.compliance.cases.views import CaseFile
from tallystick.services.books.compliance.holds.queries import load_legs_at
from tallystick.services.books.compliance.restrictions.queries import (
    KnownRestriction,
    list_active_restrictions,
)
from tallystick.services.books.compliance.screening.hits import HitState, NextStep, choose_next_step
from tallystick.services.books.compliance.screening.tables import BLOCKED, HITS
from tallystick.services.books.database.read_snapshot import ReadSnapshot
from tallystick.services.books.database.tables import id_suffix
from tallystick.services.books.database.view_models import Asset
from tallystick.services.books.database.visibility import Viewer
from tallystick.services.books.queries.filters import LIMIT_MAX
from tallystick.services.books.queries.versions import ControlQuery


@dataclass(frozen=True, slots=True)
class BlockedAmount:
    """An amount that is blocked because of screening hits."""

    restriction: KnownRestriction
    hits: frozenset[str]
    """The hits' ids in hex. Empty if they were erased, or if another service attested them."""
    step: NextStep

    @property
    def account(self) -> bytes:
        """The account on which the amount is blocked."""
        return self.restriction.accounts[0]

    @property
    def key(self) -> tuple[bytes, bytes]:
        """The account and the reference, which the amounts of one payment's assets share."""
        return self.account, self.restriction.reference

    @property
    def asset(self) -> Asset:
        """The blocked asset."""
        return require_present(self.restriction.asset, "a blocked amount has no asset")


def list_blocked_amounts(
    snapshot: ReadSnapshot, viewer: Viewer, account: bytes | None = None
) -> list[BlockedAmount]:
    """Return the visible amounts that are still blocked, optionally those of one account."""
    amounts = []
    for restriction in _iter_active_restrictions(snapshot, viewer, account):
        if restriction.payee is not None and restriction.amount_minor:
            states = _load_hit_states(snapshot, viewer, restriction)
            amounts.append(
                BlockedAmount(restriction, frozenset(states), choose_next_step(states.values()))
            )
    # A release frees every asset under the reference, so it waits for all of them.
    undecided = {amount.key for amount in amounts if amount.step != "release"}
    return [
        replace(amount, step="review")
        if amount.step == "release" and amount.key in undecided
        else amount
        for amount in amounts
    ]


def list_blocked_in_case(
    snapshot: ReadSnapshot, viewer: Viewer, case: CaseFile
) -> list[BlockedAmount]:
    """Return the amounts that the hits of a case still block."""
    hit_ids = {alert.details.hit for alert in case.alerts if alert.details.hit}
    accounts = (
        [customer_account.party.account for customer_account in case.accounts] if hit_ids else []
    )
    amounts = (
        amount for account in accounts for amount in list_blocked_amounts(snapshot, viewer, account)
    )
    return [amount for amount in amounts if amount.hits & hit_ids]


def _iter_active_restrictions(
    snapshot: ReadSnapshot, viewer: Viewer, account: bytes | None
) -> Iterator[KnownRestriction]:
    query = ControlQuery(account=account, limit=LIMIT_MAX)
    while True:
        page = list_active_restrictions(snapshot, viewer, query)
        yield from page.lines
        if page.next is None:
            return
        query = replace(query, before=page.next)


def _load_hit_states(
    snapshot: ReadSnapshot, viewer: Viewer, restriction: KnownRestriction
) -> dict[str, HitState]:
    """Return the hits of the payment that caused a restriction, and of those that share it."""
    versions, payments = snapshot.tables.controls.restrictions.c, snapshot.tables.payments.c
    account, payee = (
        restriction.accounts[0],
        require_present(restriction.payee, "a hit has no payee"),
    )
    versions_query = select(versions.reference, versions.position).where(
        versions.subject == account
    )
    versions_query = versions_query.where(
        versions.asset == require_present(restriction.asset, "a hit has no asset").code
    )
    first_positions = dict(
        snapshot.connection.execute(versions_query.order_by(versions.position.desc())).all()
    )
    hit_rows = snapshot.connection.execute(
        select(HITS.c.id, HITS.c.state, BLOCKED.c.digest)
        .join(HITS, BLOCKED.c.hit == HITS.c.id)
        .where(HITS.c.bank == restriction.participant, BLOCKED.c.payer == account)
    ).all()

    def shares_restriction(digest: bytes) -> bool:
        if digest in first_positions:
            return digest == restriction.reference
        later_payments = select(payments.position).where(
            payments.digest_end == id_suffix(digest),
            payments.position > first_positions[restriction.reference],
        )
        return any(
            leg.payee and (leg.payee.account, leg.asset) == (payee.account, restriction.asset)
            for legs in load_legs_at(
                snapshot, viewer, set(snapshot.connection.scalars(later_payments))
            ).values()
            for leg in legs
        )

    return {row.id.hex(): row.state for row in hit_rows if shares_restriction(row.digest)}
