"""Finds the status of the payments that other banks have made or offered to this one.

A payment counts only once the hub can know of it, so no answer reveals a withheld message. A bank
may forward a payment under the same ids, and any bank can reuse them. A final status therefore
needs a request that cannot mean an outgoing payment.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final, NamedTuple

from tallystick.network.iso20022.messages import Message
from tallystick.network.iso20022.values import (
    Agent,
    AskedPayment,
    BankTransfer,
    CustomerTransfer,
    Return,
)
from tallystick.network.proofs.uetr_ids import derive_payment_id, list_attempt_ids, parse_uetr_id
from tallystick.services.compliance.screening.credit_legs import read_credit_legs
from tallystick.services.database.cursor import decode_position
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.tables.interbank import PASSED
from tallystick.services.database.tables.ledger import id_suffixes
from tallystick.services.iso.delivery.offer_statuses import describe_offer
from tallystick.services.iso.inquiries.payment_search import (
    AMBIGUOUS,
    list_requested_types,
    matches_request,
    search_keys,
)
from tallystick.services.iso.messages.bank_codes import is_same_bank
from tallystick.services.iso.messages.payment_status import PENDING, REJECTED, Verdict
from tallystick.services.iso.messages.transaction_ids import list_uetrs
from tallystick.services.iso.screening.delivery_gate import find_withheld
from tallystick.services.iso.screening.unapplied_credits import derive_received_key
from tallystick.services.iso.status.comparison import get_id_status
from tallystick.services.iso.status.lookups import PaymentUse, Settlement
from tallystick.services.iso.store import interbank_store, offer_store
from tallystick.services.iso.store.interbank_store import Key, Side, State
from tallystick.services.iso.store.stored_messages import decrypt_intact
from tallystick.services.personal_data.vault import Vault
from tallystick.services.sql.batches import batched

DIRECTION_NEEDED: Final = Verdict(
    PENDING,
    None,
    "Only an incoming payment has this id. For its status, give its UETR and its InstgAgt. It is "
    "safe to resend your own payment: it is paid at most once.",
)
_NOT_IN_BOOKS: Final = Verdict(
    PENDING, None, "The payment was received, but the books service does not show it now."
)


class _ReceivedPayment(NamedTuple):
    verdict: Verdict
    message: Message | None
    """None for an offer that has outlived its message."""


@dataclass(frozen=True, slots=True)
class ReceivedStatuses:
    """Answers status requests from one bank's store and books."""

    vault: Vault
    bank: int
    agent: Agent

    def find(
        self, snapshot: ReadSnapshot, requests: Sequence[AskedPayment]
    ) -> list[Verdict | None]:
        """Return the status for each request, or None if no incoming payment fits it."""
        candidates = self._list_candidates(snapshot, requests)
        all_keys = {key for keys in candidates if isinstance(keys, set) for key in keys}
        payments = self._load_payments(snapshot, list(all_keys))
        return [
            keys
            if isinstance(keys, Verdict)
            else self._choose_status(
                request, {key: payments[key] for key in keys & payments.keys()}
            )
            for request, keys in zip(requests, candidates, strict=True)
        ]

    def names_other_sender(self, request: AskedPayment) -> bool:
        """Return whether a request gives another bank as the payment's instructing agent."""
        return is_same_bank(request.instructing, self.agent) is False

    def _list_candidates(
        self, snapshot: ReadSnapshot, requests: Sequence[AskedPayment]
    ) -> list[set[Key] | Verdict]:
        """Return the keys that each request can mean, or why they cannot be listed."""
        connection = snapshot.connection
        ids_by_request = [_list_ledger_ids(request) for request in requests]
        all_ids = list(set[bytes]().union(*ids_by_request))
        has_uetr = snapshot.tables.payments.c.id_end.in_(set(id_suffixes(all_ids)))
        known = set(map(derive_received_key, read_credit_legs(snapshot, self.bank, has_uetr)))
        for bank in snapshot.banks:
            if offer_store.has_offers_from(connection, bank.id):
                offer_keys = (Key(Side.RECEIVED, bank.id, id_) for id_ in all_ids)
                known.update(offer_store.fetch_offers(connection, offer_keys))
        candidates: list[set[Key] | Verdict] = []
        for request, ids in zip(requests, ids_by_request, strict=True):
            keys = {key for key in known if key.id in ids}
            if keys or request.original.ids.uetr:
                candidates.append(keys)
                continue
            result = search_keys(connection, self.vault, PASSED, request.original)
            if isinstance(result, Verdict):
                candidates.append(result)
            else:
                candidates.append(set(map(interbank_store.decode_key, result)))
        return candidates

    def _load_payments(
        self, snapshot: ReadSnapshot, keys: Sequence[Key]
    ) -> dict[Key, _ReceivedPayment]:
        """Return those of these payments that the hub has been given or offered."""
        connection = snapshot.connection
        rows = list(interbank_store.fetch_rows(connection, keys).values())
        withheld = find_withheld(connection, self.bank, keys)
        roots = {
            row.key: row.root
            for row in rows
            if row.state in (State.QUEUED, State.ENDED) and row.key not in withheld
        }
        verdicts = dict.fromkeys(roots, _NOT_IN_BOOKS)
        for batch in batched(roots.values()):
            has_root = snapshot.tables.payments.c.request.in_(batch)
            legs = read_credit_legs(snapshot, self.bank, has_root)
            times_ms = offer_store.read_block_times(snapshot, [leg.position for leg in legs])
            for leg in reversed(legs):
                if roots.get(key := derive_received_key(leg)) == leg.commitment:
                    entry = str(decode_position(leg.position))
                    settlement = Settlement(times_ms[leg.position], entry)
                    verdicts[key] = get_id_status(PaymentUse(settlement))
        for key, offer in offer_store.fetch_offers(connection, keys).items():
            verdicts[key] = describe_offer(offer)
        decrypted = decrypt_intact(partial(interbank_store.decrypt_payments, self.vault), rows)
        messages = {row.key: payment[1] for row, payment in decrypted if payment}
        return {key: _ReceivedPayment(verdicts[key], messages.get(key)) for key in verdicts}

    def _choose_status(
        self, request: AskedPayment, candidates: dict[Key, _ReceivedPayment]
    ) -> Verdict | None:
        matches, identities = [], set()
        for key, payment in sorted(candidates.items(), reverse=True):
            id_ = parse_uetr_id(key.id)
            is_candidate = id_ and id_.message_type in list_requested_types(request.original)
            if id_ and is_candidate and self._fits_request(payment.message, request):
                matches.append(payment)
                identities.add((key.bank, id_.uetr))
        if len(identities) != 1:
            return AMBIGUOUS if identities else None
        verdict, message = min(matches, key=lambda payment: payment.verdict.status == REJECTED)
        is_identified = any(uetr in list_uetrs(request.original) for _, uetr in identities)
        if verdict.status == REJECTED and not is_identified:  # another one may have settled
            return DIRECTION_NEEDED
        return verdict if self._means_incoming(request, message) else DIRECTION_NEEDED

    def _fits_request(self, message: Message | None, request: AskedPayment) -> bool:
        if message is None:
            return True
        content = message.content
        is_other_sender = (
            isinstance(content, CustomerTransfer | BankTransfer | Return)
            and self.names_other_sender(request)
            and is_same_bank(content.instructing, request.instructing) is False
        )
        return not is_other_sender and matches_request(message, request)

    def _means_incoming(self, request: AskedPayment, message: Message | None) -> bool:
        """Return whether a request cannot mean an outgoing payment that the gateway lacks."""
        if self.names_other_sender(request):
            return True
        creditor_agent = request.creditor_agent
        match message.content if message else None:
            case CustomerTransfer() as payment:
                creditor_agent = payment.creditor_agent
            case BankTransfer() as transfer:
                creditor_agent = transfer.creditor_agent or transfer.creditor
        original = request.original
        is_own_debtor = is_same_bank(original.debtor_agent, self.agent)
        is_foreign = bool(original.ids.uetr) if is_own_debtor is None else not is_own_debtor
        # This bank's return has the same ids and agents, so only the message name tells them apart.
        is_transfer = (original.message_name or "").startswith(("pacs.008", "pacs.009"))
        return is_foreign and is_transfer and bool(is_same_bank(creditor_agent, self.agent))


def _list_ledger_ids(request: AskedPayment) -> set[bytes]:
    return {
        id_
        for uetr in list_uetrs(request.original)
        for name in list_requested_types(request.original)
        for id_ in list_attempt_ids(derive_payment_id(name, uetr))
    }
