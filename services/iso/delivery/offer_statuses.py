"""Gives the payee's hub the outcome of each offer, which follows only from the bank's own books.

A prepared block keeps its timestamp through an outage, so no clock shows that a payment has failed.
Only a block after the deadline does, if no earlier block is missing.
"""

from collections.abc import Sequence
from dataclasses import replace
from datetime import UTC, datetime
from functools import partial
from typing import Final

from sqlalchemy import Connection, and_, func, select

from tallystick.network.iso20022 import status_writer
from tallystick.network.iso20022.header_writer import RespondingBank
from tallystick.network.iso20022.values import AskedPayment, CustomerTransfer, Original
from tallystick.network.proofs.uetr_ids import derive_payment_id, list_attempt_ids, parse_uetr_id
from tallystick.services.compliance.screening.credit_legs import read_credit_legs
from tallystick.services.database.cursor import first_block_position, last_block_position
from tallystick.services.database.read_snapshot import Books, ReadSnapshot
from tallystick.services.database.tables.interbank import OFFERS, PASSED
from tallystick.services.database.tables.ledger import id_suffixes
from tallystick.services.iso.delivery.outbox import BATCH_MAX, Contents
from tallystick.services.iso.delivery.received_offers import ReceivedOffers
from tallystick.services.iso.interbank.app_header import header_from_wire
from tallystick.services.iso.messages import instant_terms
from tallystick.services.iso.messages.bank_codes import is_same_bank
from tallystick.services.iso.messages.message_ids import response_message_id
from tallystick.services.iso.messages.payment_log import log_payment
from tallystick.services.iso.messages.payment_status import PENDING, REJECTED, SETTLED, Verdict
from tallystick.services.iso.messages.transaction_ids import list_uetrs
from tallystick.services.iso.screening.unapplied_credits import (
    derive_received_key,
    select_without_message,
)
from tallystick.services.iso.store import interbank_store, offer_store
from tallystick.services.iso.store.interbank_store import Key, Side, State
from tallystick.services.iso.store.offer_state import (
    WITHOUT_POSTING,
    Offer,
    OfferOutcome,
    OfferState,
)
from tallystick.services.iso.store.offer_store import to_offer_entry
from tallystick.services.iso.store.outbox_store import OutboxEntry
from tallystick.services.iso.store.search_tokens import compute_text_tokens
from tallystick.services.iso.store.stored_messages import decrypt_intact

EARLIEST_BLOCK_MS: Final = 300_000
"""How long before its deadline a payment's block can be dated, if block time lags."""

NOT_POSTED: Final = Verdict(
    WITHOUT_POSTING, None, "The payment has settled. Credit no customer until its message arrives."
)
_UNDECIDED: Final = Verdict(PENDING, None, "The outcome of the payment is not known yet.")
_DELIVERED: Final = State.QUEUED, State.ENDED
_REPORTED: Final = OfferState.WITHHELD, OfferState.SETTLED, OfferState.REJECTED


class OfferStatuses:
    """Decides one bank's offers, and builds the outbox messages of the kind `offers`."""

    def __init__(self, books: Books, offers: ReceivedOffers, writer: RespondingBank) -> None:
        self._books, self.offers, self._writer = books, offers, writer
        offers.outbox.register("offers", self._load_contents)

    async def report_due(self) -> int:
        """Add the statuses that the books show by now to the outbox, and return their count."""
        outcomes = await self._books.run_query(self._decide_offers)
        reported: list[Offer] = []

        def record_statuses(connection: Connection) -> list[OutboxEntry]:
            changed = offer_store.apply_events(connection, outcomes, self.offers.clock_ms())
            reported[:] = [offer for offer in changed if offer.state in _REPORTED]
            return [to_offer_entry(offer.key, offer.status) for offer in reported]

        if outcomes:
            await self.offers.outbox.add("offers", record_statuses)
        for offer in reported:
            if offer.state is not OfferState.WITHHELD:  # only the hub may see that
                verdict = describe_offer(offer)
                self.offers.metrics.count_offer(offer)
                log_payment("offer ended", offer.key.id, status=offer.status, reason=verdict.reason)
        return len(reported)

    def _decide_offers(self, snapshot: ReadSnapshot) -> dict[Key, OfferOutcome]:
        """Return the outcome of each open offer that has one by now."""
        is_past_deadline = and_(
            OFFERS.c.status.is_(None),
            OFFERS.c.deadline_ms < snapshot.as_of.time_ms,
            *(
                ~OFFERS.c.deadline_ms.between(*period) | (OFFERS.c.indexed_height >= gap.last)
                for gap, period in zip(snapshot.gaps, _list_unknown_periods(snapshot), strict=True)
            ),
        )
        has_ended = PASSED.c.until_ms.is_(None) | (PASSED.c.state == int(State.QUEUED))
        connection = snapshot.connection
        offers = offer_store.list_open_offers(connection, BATCH_MAX, is_past_deadline | has_ended)
        rows = interbank_store.fetch_rows(connection, [offer.key for offer in offers])
        paid = self._find_paid(
            snapshot, [row for row in rows.values() if row.state not in _DELIVERED]
        )
        outcomes = {}
        for offer in offers:
            if (row := rows.get(offer.key)) is not None and row.state in _DELIVERED:
                outcomes[offer.key] = OfferOutcome.DELIVERED
            elif row is None or offer.state is OfferState.WITHHELD or offer.key not in paid:
                outcomes[offer.key] = OfferOutcome.UNDELIVERABLE
            elif not paid[offer.key]:
                outcomes[offer.key] = OfferOutcome.UNPAID
            elif row.state is State.WITHHELD:  # or else `inbound_delivery` has yet to see it
                outcomes[offer.key] = OfferOutcome.WITHHELD
        return outcomes

    def _find_paid(
        self, snapshot: ReadSnapshot, rows: Sequence[interbank_store.Row]
    ) -> dict[Key, bool]:
        """Return whether each readable message was paid as offered, in time and unless refused."""
        if not rows:
            return {}
        vault, payments = self.offers.vault, snapshot.tables.payments.c
        has_root = payments.request.in_([row.root for row in rows])
        legs = read_credit_legs(snapshot, self.offers.bank, has_root)
        applied = set(legs) - set(select_without_message(snapshot, vault, legs, needs_answer=False))
        paid = set(map(derive_received_key, applied))
        messages = decrypt_intact(partial(interbank_store.decrypt_messages, vault), rows)
        return {row.key: row.key in paid for row, message in messages if message}

    def find_status(self, snapshot: ReadSnapshot, asked: AskedPayment) -> Verdict | None:
        """Answer a status request for an incoming instant payment. Return None for any other."""
        original, name = asked.original, asked.original.message_name or "pacs.008"
        if (
            asked.acceptance_time is None
            or not name.startswith("pacs.008")
            or not list_uetrs(original)
        ):
            return None
        deadline_ms = instant_terms.compute_deadline_ms(asked.acceptance_time)
        first_ids = [derive_payment_id("pacs.008", uetr) for uetr in list_uetrs(original)]
        ids = [id_ for first_id in first_ids for id_ in list_attempt_ids(first_id)]
        keys = [Key(Side.RECEIVED, bank.id, id_) for bank in snapshot.banks for id_ in ids]
        if not original.ids.uetr:  # the payment may have one
            keys += self._find_by_transaction_id(snapshot.connection, original)
        stored = offer_store.fetch_offers(snapshot.connection, keys).values()
        offers = [offer for offer in stored if not offer.has_ended_without_status]
        if matches := [offer for offer in offers if offer.deadline_ms == deadline_ms]:
            if not original.ids.uetr and len({offer.uetr for offer in matches}) > 1:
                return Verdict(PENDING, None, "Several payments have this TxId. Give the UETR.")
            return describe_offer(
                min(matches, key=lambda offer: offer.state is OfferState.REJECTED)
            )
        # The hub of a payer asks in the same way, and its payment's id would still be unused.
        agents = original.debtor_agent, asked.creditor_agent
        is_own = [is_same_bank(agent, self._writer.agent) for agent in agents]
        if not self.offers.is_enabled or is_own != [False, True]:
            return None
        has_uetr = snapshot.tables.payments.c.id_end.in_(id_suffixes(ids))
        legs = [
            leg for leg in read_credit_legs(snapshot, self.offers.bank, has_uetr) if leg.id in ids
        ]
        times_ms = offer_store.read_block_times(snapshot, [leg.position for leg in legs])
        if offers or interbank_store.existing_keys(snapshot.connection, keys):
            return Verdict(PENDING, None, "No offer with this AccptncDtTm is on record.")
        if any(time_ms <= deadline_ms for time_ms in times_ms.values()):
            return NOT_POSTED
        periods = (snapshot.as_of.time_ms, deadline_ms), *_list_unknown_periods(snapshot)
        is_unknown = any(first_ms <= deadline_ms <= last_ms for first_ms, last_ms in periods)
        if is_unknown or legs:  # a late payment is decided when its message is recovered
            return _UNDECIDED
        may_be_lost = not original.ids.uetr and self._lacks_messages(snapshot, deadline_ms)
        return _UNDECIDED if may_be_lost else instant_terms.NOT_SETTLED

    def _find_by_transaction_id(self, connection: Connection, original: Original) -> list[Key]:
        """Return the received payments with this `TxId`, except those of other debtor agents."""
        vault, id_ = self.offers.vault, original.ids.transaction or ""
        has_token = PASSED.c.transaction_token.in_(compute_text_tokens(vault, id_))
        records = connection.execute(interbank_store.ROWS.where(has_token))
        rows = list(map(interbank_store.decode_row, records))
        return [
            row.key
            for row, item in zip(rows, interbank_store.decrypt_payments(vault, rows), strict=True)
            if item
            and isinstance(payment := item[1].content, CustomerTransfer)
            and payment.ids.transaction == id_
            and is_same_bank(payment.debtor_agent, original.debtor_agent) is not False
        ]

    def _lacks_messages(self, snapshot: ReadSnapshot, deadline_ms: int) -> bool:
        """Return whether a credit that may have had this deadline has lost its message."""
        connection, blocks = snapshot.connection, snapshot.tables.blocks.c
        is_in_time = blocks.time_ms.between(deadline_ms - EARLIEST_BLOCK_MS, deadline_ms)
        height = blocks.height + 0  # or PostgreSQL may walk all blocks by height
        heights = select(func.min(height), func.max(height)).where(is_in_time)
        first, last = connection.execute(heights).one()
        positions = first_block_position(first or 0), last_block_position(last or 0)
        is_candidate = snapshot.tables.payments.c.position.between(*positions)
        legs = read_credit_legs(snapshot, self.offers.bank, is_candidate)
        keys = {
            derive_received_key(leg) for leg in legs if leg.commitment and parse_uetr_id(leg.id)
        }
        return keys != interbank_store.existing_keys(connection, list(keys))

    async def _load_contents(self, entries: Sequence[OutboxEntry]) -> Contents:
        return await self._books.database.read(self._build_files, entries)

    def _build_files(self, connection: Connection, entries: Sequence[OutboxEntry]) -> Contents:
        """Return the entries' files. An outdated offer or status has none."""
        keys = {entry: interbank_store.decode_key(entry.source) for entry in entries}
        offers = offer_store.fetch_offers(connection, keys.values())
        rows = list(interbank_store.fetch_rows(connection, list(offers)).values())
        decrypt = partial(interbank_store.decrypt_payments, self.offers.vault)
        payments = {row.key: payment for row, payment in decrypt_intact(decrypt, rows) if payment}
        files: dict[OutboxEntry, bytes | None] = dict.fromkeys(entries)
        for entry, key in keys.items():
            if key not in payments or entry.id != to_offer_entry(key, offers[key].status).id:
                continue
            offer, (payment, message) = offers[key], payments[key]
            header = header_from_wire(payment.head, payment.name)
            now = datetime.fromtimestamp(entry.added_ms / 1_000, UTC)
            message_id = response_message_id(key.raw, offer.status or "offer")
            if offer.status is not None:
                verdict, message = describe_offer(offer), replace(message, header=header)
                status = verdict.status, verdict.reason, verdict.text
                files[entry] = status_writer.build_payment_status_report(
                    self._writer, message, None, *status, now, message_id
                )
            elif offer.state is OfferState.OFFERED and instant_terms.can_answer(
                offer.deadline_ms, self.offers.clock_ms()
            ):
                files[entry] = status_writer.build_forwarded_file(
                    self._writer, payment.document, header, now, message_id
                )
        return files


def describe_offer(offer: Offer) -> Verdict:
    """Return the status that the hub gets for an offer."""
    if offer.state is OfferState.SETTLED:
        return Verdict(SETTLED)
    if offer.state is not OfferState.REJECTED:
        return NOT_POSTED if offer.status else _UNDECIDED
    if offer.refusal:
        return Verdict(REJECTED, offer.refusal, instant_terms.REFUSED_TEXT)
    return instant_terms.NOT_SETTLED if offer.was_accepted else instant_terms.NO_ANSWER


def _list_unknown_periods(snapshot: ReadSnapshot) -> list[tuple[int, int]]:
    """Return the ranges of the deadlines whose payments may be in a gap, even an accepted one."""
    return [(gap.begin_ms, gap.end_ms + EARLIEST_BLOCK_MS) for gap in snapshot.gaps]
