"""Clears or confirms several open hits with one reason, all or none.

Each hit's case records the decision as if it had been made there. To clear them, each reviewer
signs one statement that names every hit.
"""

import asyncio
from collections.abc import Sequence
from dataclasses import replace
from typing import NamedTuple

from sqlalchemy import Connection

from tallystick.services.compliance.cases import freezes, hit_decisions
from tallystick.services.compliance.cases.actions import require_text
from tallystick.services.compliance.cases.hit_queue import QueuedHit, select_hits
from tallystick.services.compliance.cases.store import CaseKey, EventKind, NewEvent, append_event
from tallystick.services.compliance.screening import signed_log
from tallystick.services.compliance.screening.policy import Batch, get_subject
from tallystick.services.compliance.screening.releases import build_clearance
from tallystick.services.database.read_snapshot import Books, ReadSnapshot
from tallystick.services.database.store.access_log import lock_access_log_head
from tallystick.services.database.visibility import Officer
from tallystick.services.personal_data.authors import pseudonymize_subject
from tallystick.services.personal_data.vault import Vault
from tallystick.wallet.core.screening_statements import parse_cleared_hit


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


class WaitingBatch(NamedTuple):
    """A batch that needs a second reviewer's signature."""

    hits: list[str]
    signed_by: str


def review_batch(
    connection: Connection, vault: Vault, bank: int, ids: Sequence[str]
) -> BatchReview:
    """Return a batch's hits and statement. Raises as `select_hits` does."""
    queued = select_hits(connection, vault, bank, ids)
    policy = signed_log.read_policy(connection, bank)
    statement = policy.build_statement(_build_batch(queued)) if policy.is_started else None
    return BatchReview(queued, statement)


def list_waiting_batches(connection: Connection, bank: int) -> list[WaitingBatch]:
    """Return the batches with a first signature. Another decision on one of its hits voids it."""
    return [
        WaitingBatch([parse_cleared_hit(item.sentence) for item in change.releases], signers[0])
        for _, _, signers, change in signed_log.list_batch_proposals(connection, bank)
        if signers and isinstance(change, Batch)
    ]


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
        event = NewEvent(kind, now_ms, author, text=f"(In a batch of {len(queued)}.) {reason}")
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
