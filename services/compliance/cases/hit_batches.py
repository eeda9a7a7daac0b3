"""Clears or confirms several open hits with one reason, all or none.

Each hit's case records the decision as if it had been made there. To clear them, each reviewer
signs one statement that names every hit.
"""

import asyncio
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Final, NamedTuple

from sqlalchemy import Connection, select

from tallystick.common.errors import require_present
from tallystick.network.wire.errors import Refused
from tallystick.services.compliance.alerts import AlertSource
from tallystick.services.compliance.cases import freezes, hit_decisions
from tallystick.services.compliance.cases.actions import require_text
from tallystick.services.compliance.cases.hit_queries import find_hit_batch, list_waiting_batches
from tallystick.services.compliance.cases.hit_queue import QueuedHit, select_hits
from tallystick.services.compliance.cases.queries import (
    build_alert_views,
    build_case_summaries,
    build_event_views,
    select_events,
)
from tallystick.services.compliance.cases.store import CaseKey, EventKind, NewEvent, append_event
from tallystick.services.compliance.cases.views import AlertView, CaseEvent, WaitingBatch
from tallystick.services.compliance.screening import signed_log
from tallystick.services.compliance.screening.policy import Batch, get_subject
from tallystick.services.compliance.screening.releases import build_clearance
from tallystick.services.database.queries.customer_names import NamedCustomer
from tallystick.services.database.read_snapshot import Books, ReadSnapshot
from tallystick.services.database.store.access_log import lock_access_log_head
from tallystick.services.database.tables.alerts import ALERTS
from tallystick.services.database.tables.cases import CASE_EVENTS, CASES
from tallystick.services.database.view_models import Asset
from tallystick.services.database.visibility import Officer
from tallystick.services.personal_data.authors import pseudonymize_subject
from tallystick.services.personal_data.vault import Vault
from tallystick.services.sql.batches import batched

_REASON_PREFIX: Final = "(In a batch of {}.) "


class BatchDecision(NamedTuple):
    """An officer's decision on several hits."""

    hits: Sequence[str]
    """Their ids in hex, or at least the first 12 digits."""
    is_clearance: bool
    reason: str
    signature: str = ""


class BatchReview(NamedTuple):
    """What an officer reads before deciding a batch."""

    hits: list[QueuedHit]
    statement: str | None
    """The text to sign to clear them, or None if the bank's log has not been started."""


class BatchHit(NamedTuple):
    """A hit in a batch, with its payments and the bank's customers in its case."""

    queued: QueuedHit
    alerts: Sequence[AlertView]
    customers: Sequence[NamedCustomer]


class BatchDetails(NamedTuple):
    """What the pages show of a batch."""

    hits: list[BatchHit]
    waiting: WaitingBatch | None
    """Set once a reviewer has signed exactly these hits."""
    approval: CaseEvent | None
    """That reviewer's entry in a case, with their reason."""

    @property
    def totals(self) -> dict[Asset, int]:
        """The sum of the hits' payments by asset. A payment with several hits counts once."""
        alerts = (alert for hit in self.hits for alert in hit.alerts)
        totals = Counter[Asset]()
        for payment in {
            item.payment.place: item.payment for item in alerts if item.payment
        }.values():
            if payment.asset:
                totals[payment.asset] += payment.asked_minor or 0
        return totals

    @property
    def customer_names(self) -> list[str]:
        """The names of the bank's own customers in the hits' cases."""
        names = (customer.name for hit in self.hits for customer in hit.customers)
        return list(dict.fromkeys(filter(None, names)))


def review_batch(
    connection: Connection, vault: Vault, bank: int, ids: Sequence[str]
) -> BatchReview:
    """Return a batch's hits and statement. Raises as `select_hits` does."""
    queued = select_hits(connection, vault, bank, ids)
    policy = signed_log.read_policy(connection, bank)
    statement = policy.build_statement(_build_batch(queued)) if policy.is_started else None
    return BatchReview(queued, statement)


def load_batch_details(
    snapshot: ReadSnapshot, officer: Officer, ids: Sequence[str]
) -> BatchDetails:
    """Return a batch with its payments and first signature. Raises as `select_hits` does."""
    connection, bank = snapshot.connection, officer.bank
    queued = select_hits(connection, require_present(snapshot.vault, "no vault"), bank, ids)
    numbers = {item.case_number for item in queued}
    query = select(ALERTS).where(ALERTS.c.bank + 0 == bank, ALERTS.c.case_number.in_(numbers))
    rows = connection.execute(query.filter_by(source=AlertSource.SANCTIONS.value)).all()
    alerts = [view for part in batched(rows) for view in build_alert_views(snapshot, officer, part)]
    cases = connection.execute(
        select(CASES).filter_by(bank=bank).where(CASES.c.number.in_(numbers))
    )
    summaries = {case.number: case for case in build_case_summaries(snapshot, officer, cases.all())}
    hits = [
        BatchHit(
            item,
            [alert for alert in alerts if alert.details.hit == item.hit.id.hex()],
            summaries[item.case_number].customers,
        )
        for item in queued
    ]
    for batch in list_waiting_batches(connection, bank):
        if len(batch.hits) == len(queued) and all(
            find_hit_batch([batch], item.hit) for item in queued
        ):
            return BatchDetails(hits, batch, _find_approval(snapshot, bank, queued))
    return BatchDetails(hits, None, None)


def describe_waiting_batches(
    snapshot: ReadSnapshot, officer: Officer, batches: Sequence[WaitingBatch] | None = None
) -> list[BatchDetails]:
    """Return the details of these batches, or of all that wait, unless a hit has been erased."""
    details = []
    for batch in (
        list_waiting_batches(snapshot.connection, officer.bank) if batches is None else batches
    ):
        with suppress(Refused):
            details.append(load_batch_details(snapshot, officer, batch.hits))
    return details


def _find_approval(
    snapshot: ReadSnapshot, bank: int, queued: Sequence[QueuedHit]
) -> CaseEvent | None:
    """Return the latest approval of the first hit in a batch of this size."""
    _, number, alert = queued[0]
    is_approval = CASE_EVENTS.c.kind == EventKind.CLEAR_APPROVED.value, CASE_EVENTS.c.alert == alert
    query = select_events().where(CaseKey(bank, number).events(), *is_approval)
    rows = snapshot.connection.execute(query.order_by(CASE_EVENTS.c.number.desc())).all()
    prefix = _REASON_PREFIX.format(len(queued))
    for event in build_event_views(snapshot, rows):
        if prefix in event.text:
            return replace(event, text=event.text.replace(prefix, "", 1))
    return None


async def decide_batch(books: Books, officer: Officer, decision: BatchDecision, now_ms: int) -> int:
    """Record a decision, and return how many of its hits still need a second officer.

    Raises:
        Refused: A hit is not open, the reason is empty, or the officer may not make the decision.
    """
    vault, bank = books.keys, officer.bank
    reason = require_text(decision.reason, "a reason for the decision on the hits")
    author = await asyncio.to_thread(pseudonymize_subject, vault, officer.name)
    customer_ids = set[bytes]()
    if decision.is_clearance:
        hit_decisions.require_named_officer(await books.load_banks(), officer)
    else:
        customer_ids = await books.run_query(_find_hub_customers, vault, bank, decision.hits)

    def write_decisions(connection: Connection) -> int:
        lock_access_log_head(connection, bank)
        queued = select_hits(connection, vault, bank, decision.hits)
        kind = EventKind.HIT_CLEARED if decision.is_clearance else EventKind.HIT_CONFIRMED
        event = NewEvent(kind, now_ms, author, text=_REASON_PREFIX.format(len(queued)) + reason)
        if decision.is_clearance:
            events = _approve_clearances(connection, officer, queued, event, decision.signature)
        else:
            events = []
            for hit, _, _ in queued:
                is_customer = hit.id in customer_ids
                events += hit_decisions.apply_confirmation(
                    connection, bank, hit, event, is_customer
                )
        for (_, number, alert), outcome in zip(queued, events, strict=True):
            append_event(connection, vault, CaseKey(bank, number), replace(outcome, alert=alert))
        return sum(outcome.kind is EventKind.CLEAR_APPROVED for outcome in events)

    return await books.database.write_durably(write_decisions)


def _approve_clearances(
    connection: Connection,
    officer: Officer,
    queued: Sequence[QueuedHit],
    event: NewEvent,
    signature: str,
) -> list[NewEvent]:
    """Record one officer's approval, and return the event for each hit."""
    bank = officer.bank
    policy = signed_log.read_policy(connection, bank)
    for proposal in signed_log.list_batch_proposals(connection, bank):
        if not proposal.signed_by:
            signed_log.withdraw_proposal(connection, bank, get_subject(proposal.change))
    batch = _build_batch(queued)
    text = signed_log.name_signer(policy, batch, signature, officer.name, event.text)
    if not signed_log.add_signature(connection, bank, batch, signature):
        return [replace(event, kind=EventKind.CLEAR_APPROVED, text=text) for _ in queued]
    for release in batch.releases:
        signed_log.withdraw_proposal(connection, bank, release.sentence)
    for item in queued:
        hit_decisions.apply_clearance(connection, bank, item.hit, event.time_ms)
    return [replace(event, text=text) for _ in queued]


def _build_batch(queued: Sequence[QueuedHit]) -> Batch:
    return Batch([build_clearance(item.hit) for item in queued])


def _find_hub_customers(
    snapshot: ReadSnapshot, vault: Vault, bank: int, ids: Sequence[str]
) -> set[bytes]:
    hits = (item.hit for item in select_hits(snapshot.connection, vault, bank, ids))
    return {hit.id for hit in hits if freezes.is_hub_customer(snapshot, vault, bank, hit)}
