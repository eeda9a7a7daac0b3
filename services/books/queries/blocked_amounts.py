"""Joins the amounts that screening hits have blocked on the ledger with the decisions on the hits.

The next step is derived from both, so an interrupted release or seizure is listed until it is done.
"""

from collections.abc import Iterator
from dataclasses import dataclass, replace

from sqlalchemy import select

from tallystick.network.wire.errors import present
from tallystick.services.books.case_views import CaseFile
from tallystick.services.books.queries.filters import LIMIT_MAX
from tallystick.services.books.queries.holds import legs_at
from tallystick.services.books.queries.restrictions import KnownRestriction, restrictions_in_force
from tallystick.services.books.queries.versions import ControlQuery
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.store.screening_hits import HitState, NextStep, next_step
from tallystick.services.books.store.screening_tables import BLOCKED, HITS
from tallystick.services.books.tables import id_end
from tallystick.services.books.view_models import Asset
from tallystick.services.books.visibility import Viewer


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
        return present(self.restriction.asset, "a blocked amount has no asset")


def blocked_amounts(
    look: ReadSnapshot, viewer: Viewer, account: bytes | None = None
) -> list[BlockedAmount]:
    """Return the visible amounts that are still blocked, optionally those of one account."""
    found = []
    for each in _in_force(look, viewer, account):
        if each.payee is not None and each.amount_minor:
            states = _hit_states(look, viewer, each)
            found.append(BlockedAmount(each, frozenset(states), next_step(states.values())))
    # A release frees every asset under the reference, so it waits for all of them.
    undecided = {amount.key for amount in found if amount.step != "release"}
    return [
        replace(amount, step="review")
        if amount.step == "release" and amount.key in undecided
        else amount
        for amount in found
    ]


def blocked_in_case(look: ReadSnapshot, viewer: Viewer, case: CaseFile) -> list[BlockedAmount]:
    """Return the amounts that the hits of a case still block."""
    hits = {each.details.hit for each in case.alerts if each.details.hit}
    accounts = [each.party.account for each in case.accounts] if hits else []
    found = (each for account in accounts for each in blocked_amounts(look, viewer, account))
    return [each for each in found if each.hits & hits]


def _in_force(
    look: ReadSnapshot, viewer: Viewer, account: bytes | None
) -> Iterator[KnownRestriction]:
    wanted = ControlQuery(account=account, limit=LIMIT_MAX)
    while True:
        page = restrictions_in_force(look, viewer, wanted)
        yield from page.lines
        if page.next is None:
            return
        wanted = replace(wanted, before=page.next)


def _hit_states(
    look: ReadSnapshot, viewer: Viewer, restriction: KnownRestriction
) -> dict[str, HitState]:
    """Return the hits of the payment that caused a restriction, and of those that share it."""
    versions, payments = look.tables.controls.restrictions.c, look.tables.payments.c
    account, payee = restriction.accounts[0], present(restriction.payee, "a hit has no payee")
    own = select(versions.reference, versions.position).where(versions.subject == account)
    own = own.where(versions.asset == present(restriction.asset, "a hit has no asset").code)
    began = dict(look.connection.execute(own.order_by(versions.position.desc())).all())
    attested = look.connection.execute(
        select(HITS.c.id, HITS.c.state, BLOCKED.c.digest)
        .join(HITS, BLOCKED.c.hit == HITS.c.id)
        .where(HITS.c.bank == restriction.participant, BLOCKED.c.payer == account)
    ).all()

    def shares(digest: bytes) -> bool:
        if digest in began:
            return digest == restriction.reference
        later = select(payments.position).where(
            payments.digest_end == id_end(digest), payments.position > began[restriction.reference]
        )
        return any(
            leg.payee and (leg.payee.account, leg.asset) == (payee.account, restriction.asset)
            for legs in legs_at(look, viewer, set(look.connection.scalars(later))).values()
            for leg in legs
        )

    return {row.id.hex(): row.state for row in attested if shares(row.digest)}
