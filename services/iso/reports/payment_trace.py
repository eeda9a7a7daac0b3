"""The timelines that `tallystick iso trace` prints: a payment's page, reduced to what the payment
hub receives. The command needs no token, so it must not distinguish a sanctions hit.
"""

from contextlib import suppress
from dataclasses import replace
from typing import Literal, NamedTuple

from sqlalchemy import select

from tallystick.network.proofs.payment_details import parse_id
from tallystick.network.proofs.uetr_ids import derive_return_ids, ids_for_uetr, parse_uetr_id
from tallystick.network.wire.errors import Refused
from tallystick.services import payment_timeline as timelines
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.tables.ledger import id_suffixes
from tallystick.services.database.visibility import Viewer
from tallystick.services.iso.delivery.message_proofs import find_stored_messages
from tallystick.services.iso.reports import offer_history
from tallystick.services.iso.reports.message_source import GatewayMessages, read_rejections
from tallystick.services.iso.store.interbank_store import Side, State
from tallystick.services.iso.store.message_store import find_messages
from tallystick.services.iso.store.offer_state import OfferState
from tallystick.services.iso.store.offer_store import fetch_offers
from tallystick.services.iso.store.store_ownership import owner
from tallystick.services.payment_timeline import Step, StepRole, Timeline
from tallystick.services.personal_data.vault import Vault


class PaymentTrace(NamedTuple):
    """The history of one attempt of a payment, of its cover or of its return."""

    id: bytes
    direction: Literal["outgoing", "incoming"]
    steps: list[Step]
    waiting_for: str | None


def load_traces(snapshot: ReadSnapshot, vault: Vault, text: str, now_ms: int) -> list[PaymentTrace]:
    """Return the bank's payments that `text` identifies, oldest first."""
    connection, source = snapshot.connection, GatewayMessages()
    if (gateway := owner(connection)) is None:
        return []
    snapshot = replace(snapshot, vault=vault, messages=source, includes_payee_names=True)
    ids = {match.id for match in source.search(connection, vault, gateway.bank, text)}
    with suppress(Refused):
        ids.add(parse_id(text))
    ids.update(*[ids_for_uetr(parts.uetr) for parts in map(parse_uetr_id, ids) if parts])
    received = [
        row for row in find_stored_messages(snapshot, [*ids]) if row.key.side is Side.RECEIVED
    ]
    # Only officers return a payment that the hub never got.
    withheld_ids = [row.key.id for row in received if row.state is State.WITHHELD]
    ids.difference_update(*map(derive_return_ids, withheld_ids))
    sent = find_messages(connection, ids)
    rejections = read_rejections(connection, vault, sent.values())
    viewer, traces = Viewer("operator", participant=gateway.bank), []
    for payer, id_ in _list_locators(snapshot, ids) | {(gateway.account, key) for key in sent}:
        with suppress(Refused):  # another bank's payment that has not paid this bank
            timeline = timelines.load_timeline(snapshot, viewer, (payer, id_), now_ms)
            timeline = replace(timeline, steps=tuple(map(_omit_private_detail, timeline.steps)))
            if (payment := timeline.payment) is None or payment.payer.participant == gateway.bank:
                status = rejections.get(id_)
                traces.append(_trace_outgoing(id_, timeline, status.reason if status else None))
                continue
            rows = [row for row in received if (row.key.id, row.root) == (id_, payment.request)]
            received = [row for row in received if row not in rows]
            # A withheld message looks like one that the hub has not fetched yet.
            is_due = any(row.state is not State.ENDED for row in rows)
            steps = [step for step in timeline.steps if not (is_due and step.kind == "returned")]
            subject = "delivery to your payment hub" if is_due else None
            traces.append(PaymentTrace(id_, "incoming", steps, subject))
    for row in received:
        step = Step(
            "received", row.acknowledgement.taken_ms, "Message received from the debtor's bank"
        )
        events = offer_history.iter_incoming_events(connection, row)
        steps = [step, *(Step("received", *event) for event in events)]
        offer = fetch_offers(connection, [row.key]).get(row.key)
        subject = None if offer and offer.state is OfferState.REJECTED else "settlement"
        traces.append(PaymentTrace(row.key.id, "incoming", steps, subject))
    return sorted(traces, key=lambda trace: (trace.steps[0].time_ms or 0, trace.id))


def _list_locators(snapshot: ReadSnapshot, ids: set[bytes]) -> set[tuple[bytes, bytes]]:
    """Return the (payer, id) of every transaction on the ledger that has one of these ids."""
    payments, accounts = snapshot.tables.payments.c, snapshot.tables.accounts.c
    query = select(accounts.account, payments.id).where(accounts.number == payments.payer)
    query = query.where(payments.id_end.in_(set(id_suffixes([*ids]))))
    return {(payer, id_) for payer, id_ in snapshot.connection.execute(query) if id_ in ids}


def _omit_private_detail(step: Step) -> Step:
    """Remove the amount of a return, and a person's reason for declining, which is free text."""
    is_private = step.kind == "returned" or "/approvals/" in step.path
    return step._replace(detail="") if is_private else step


def _trace_outgoing(id_: bytes, timeline: Timeline, reason: str | None) -> PaymentTrace:
    """The gateway withholds a rejection while a hit is open, so a rejection appears only as the hub
    gets it, and until then looks like a hold. A cleared hit would show as a second screening and
    no reviewer, so neither appears.
    """
    payment, steps = timeline.payment, dict[str, Step]()
    has_message = timeline.steps[0].kind == "received"
    for step in timeline.steps:
        if step.role is StepRole.EARLIER_ATTEMPT or step.path.startswith("/waiting/"):
            continue
        if step.role is StepRole.STATUS_REPORT:
            detail = f"Status RJCT, reason {reason}." if reason else step.detail
            steps["report"] = step._replace(detail=detail)
        elif has_message and step.kind in ("queued", "failed") and "/payments/" in step.path:
            title = step.title if step.role is StepRole.QUEUE_ENTRY else "Reached the ledger"
            if payment is not None and not payment.is_marker:
                steps.setdefault("ledger", Step("queued", step.time_ms, title))
        else:
            key = step.kind if step.kind == "screened" else repr(step)
            steps.setdefault(key, step)
    subject = "a final status" if "report" not in steps and (has_message or timeline.wait) else None
    if subject and payment is None and timeline.wait:
        subject = timeline.wait.subject
    return PaymentTrace(id_, "outgoing", list(steps.values()), subject)
