"""Reads and submits the claims on `TxId`s. `status.claims` has the rules."""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from sqlalchemy import Connection

from tallystick.common.bounded_cache import BoundedCache
from tallystick.common.errors import OperationalError
from tallystick.network.iso20022.messages import Message
from tallystick.network.proofs.uetr_ids import derive_payment_id, list_attempt_ids, parse_uetr_id
from tallystick.services.database.tables.gateway import MESSAGES, State
from tallystick.services.iso.messages.file_rejection import FileRejection
from tallystick.services.iso.messages.message_ids import derive_message_key, get_uetr
from tallystick.services.iso.messages.payment_status import Verdict
from tallystick.services.iso.messages.transaction_ids import derive_transaction_uetr, lacks_uetr
from tallystick.services.iso.payment.declared_forms import DeclaredForms
from tallystick.services.iso.payment.duplicate_check import DuplicateCheck
from tallystick.services.iso.payment.payment_routes import PaymentWithRow
from tallystick.services.iso.payment.refusal_markers import RefusalRecorder
from tallystick.services.iso.status.claims import (
    NOT_INDEXED,
    Claimant,
    DeclaredFacts,
    MustClaim,
    apply_unpaid_resolution,
    build_claim,
    check_erased_claim,
    choose_claim,
    find_claim,
    get_form,
    list_copy_ids,
    may_have_other_form,
    read_claim,
    verify_claim,
)
from tallystick.services.iso.status.lookups import (
    Lookup,
    Lookups,
    MarkerUse,
    PaymentUse,
    Remembered,
    Unavailable,
    Unused,
)
from tallystick.services.iso.status.markers import Claim, Refusal, TransactionClaim
from tallystick.services.iso.store.erased_transactions import find_erased_transactions
from tallystick.services.iso.store.message_index import find_payments_with_uetr
from tallystick.services.iso.store.message_store import decrypt_intact_rows, find_messages
from tallystick.services.personal_data.vault import Vault
from tallystick.services.sql.connections import Database
from tallystick.wallet.client import Wallet

CACHED_CLAIMS_MAX: Final = 4_000
"""Number of confirmed claims that are kept, so that a retry does not request their receipts."""


@dataclass(frozen=True, slots=True)
class TransactionClaims:
    """Establishes on the ledger under which UETR each `TxId` is paid."""

    wallet: Wallet
    duplicate_check: DuplicateCheck
    refusals: RefusalRecorder
    database: Database
    vault: Vault
    forms: DeclaredForms
    _confirmed: BoundedCache[bytes, Claim] = field(
        default_factory=lambda: BoundedCache(limit=CACHED_CLAIMS_MAX)
    )

    def list_ids(self, payments: Sequence[PaymentWithRow]) -> set[bytes]:
        """Return the ids that `claim` looks up, so that they can share the payments' lookup."""
        ids = set[bytes]()
        for row, message in payments:
            if uetr := derive_transaction_uetr(message.content):
                ids |= {self.forms.next_id, row.key, derive_payment_id(message.name, uetr)}
                if self.forms.history:
                    ids.add(_derive_claim_id(message, row.key))
        return ids

    async def claim(
        self, payments: Sequence[PaymentWithRow], lookups: Mapping[bytes, Lookup] = {}
    ) -> dict[int, Claim | Verdict]:
        """Claim the `TxId` of each payment that needs it. Return the claim that the ledger has by
        message number, or PDNG if that is unknown.
        """
        payments = [item for item in payments if derive_transaction_uetr(item[1].content)]
        if not payments:
            return {}
        has_uetr = not all(lacks_uetr(message) for _, message in payments)
        if failure := await self.forms.synchronize(lookups, self.wallet.now_ms(), has_uetr):
            return {row.number: failure for row, _ in payments}
        declared, has_history = self.forms.current, bool(self.forms.history)
        messages = [item for _, item in payments if has_history or lacks_uetr(item)]
        rivals, is_indexed = (
            await self.database.read(read_other_forms, self.vault, messages)
            if messages
            else ([], True)
        )
        ids = self.list_ids([*payments, *rivals])
        lookups = {**lookups, **await self.duplicate_check.look_up(list(ids - lookups.keys()))}
        contested_ids = {_derive_claim_id(message, row.key) for row, message in rivals}
        claims: dict[int, Claim | Verdict] = {**await self._hold_erased_copies(payments)}
        unheld = [item for item in payments if item[0].number not in claims]
        facts: dict[int, DeclaredFacts] = {}
        unclaimed = []
        for payment in unheld:
            row, message = payment
            id_ = _derive_claim_id(message, row.key)
            facts[row.number] = self._build_facts(payment, declared, lookups, id_ in contested_ids)
            claim = self._confirmed.get(id_) or find_claim(
                message, facts[row.number] if has_history else None, is_indexed
            )
            if isinstance(claim, MustClaim):
                unclaimed.append(payment)
            elif claim is not None:
                claims[row.number] = claim
        claimants = defaultdict[bytes, list[Claimant]](list)
        for row, message in (*rivals, *unclaimed):
            claimant = Claimant(
                message, bool(row.signed), lookups[row.key] if has_history else None
            )
            claimants[_derive_claim_id(message, row.key)].append(claimant)
        claims |= await self._submit_claims(unclaimed, claimants, declared)
        for row, message in payments:
            if isinstance(claim := claims.get(row.number), Claim):
                claims[row.number] = claim = verify_claim(claim, message, facts[row.number])
            if claim and row.is_resolved_as_paid is False and may_have_other_form(claim, message):
                claims[row.number] = await self._stop_all_forms(claim, message)
        return claims

    async def _stop_all_forms(self, claim: Claim | Verdict, message: Message) -> Claim | Verdict:
        """Return the claim of a message that is resolved as not paid, or PDNG while another form of
        it can be paid.
        """
        derived_uetr = derive_transaction_uetr(message.content) or ""
        claim = await self._stop_form(claim, message, derive_payment_id(message.name, derived_uetr))
        if not lacks_uetr(message):
            return claim
        # Read the store only now, so that a message which it omits will find that id used.
        others, is_indexed = await self.database.read(read_other_forms, self.vault, [message])
        other_claims = [build_claim(other) for _, other in others]
        for first_id in list_copy_ids(message, [claim, *other_claims]):
            claim = await self._stop_form(claim, message, first_id)
        return claim if is_indexed else NOT_INDEXED

    async def _stop_form(
        self, claim: Claim | Verdict, message: Message, first_id: bytes
    ) -> Claim | Verdict:
        lookups = await self.duplicate_check.look_up(list_attempt_ids(first_id))
        while isinstance(
            step := apply_unpaid_resolution(claim, message, first_id, lookups), Refusal
        ):
            # The result is neither `Unused` nor `Foreign`, so no attempt is visited twice.
            lookups |= await self.refusals.reserve_unused_ids([step], self.wallet.account)
        return step

    async def _hold_erased_copies(self, payments: Sequence[PaymentWithRow]) -> dict[int, Verdict]:
        """Return PDNG for each payment that may repeat an erased one which made no claim."""
        messages = {row.number: message for row, message in payments if lacks_uetr(message)}
        if not messages:
            return {}
        erased = await self.database.read(find_erased_transactions, self.vault, messages.values())
        claims = await self.find_claims(list(erased)) if erased else {}
        verdicts = {uetr: check_erased_claim(claim, uetr) for uetr, claim in claims.items()}
        return {
            number: verdict
            for number, message in messages.items()
            if (verdict := verdicts.get(get_uetr(message) or ""))
        }

    def _build_facts(
        self, payment: PaymentWithRow, declared: str, lookups: Lookups, has_other_form: bool
    ) -> DeclaredFacts:
        row, message = payment
        derived_uetr, _ = _identify_claim(message, row.key)
        claim_id = _derive_claim_id(message, row.key)
        since_ms = self.forms.uetr_since_ms
        is_first_attempt = row.key == derive_message_key(message)
        return DeclaredFacts(
            declared,
            claim=lookups.get(claim_id, Unused()),
            own=lookups[row.key],
            derived=lookups[derive_payment_id(message.name, derived_uetr)],
            has_other_form=has_other_form,
            is_changing=self.wallet.now_ms() < self.forms.blocked_until_ms,
            requires_uetr=since_ms is not None and row.came_ms >= since_ms,
            follows_declaration=is_first_attempt and row.came_ms >= self.forms.changed_ms,
        )

    async def _submit_claims(
        self,
        payments: Sequence[PaymentWithRow],
        claimants: Mapping[bytes, Sequence[Claimant]],
        declared: str,
    ) -> dict[int, Claim | Verdict]:
        """Claim the `TxId`s of these payments, and return the winning claims by message number."""
        ids = {row.number: _derive_claim_id(message, row.key) for row, message in payments}
        claims: dict[bytes, Claim | Verdict] = {}
        markers = []
        for row, message in payments:
            if (id_ := ids[row.number]) not in claims:
                claims[id_] = claim = choose_claim(claimants[id_], declared)
                if isinstance(claim, Claim):
                    markers.append(TransactionClaim(*_identify_claim(message, row.key), claim))
        winners = await self.refusals.reserve_unused_ids(markers)
        for marker in markers:
            id_ = marker.id
            claims[id_] = claim = read_claim(winners[id_], marker.derived_uetr)
            if isinstance(claim, Claim):
                self._confirmed.put(id_, claim)
        return {number: claims[id_] for number, id_ in ids.items()}

    async def find_claims(self, derived_uetrs: Sequence[str]) -> dict[str, Claim | Verdict | None]:
        """Return the claim on each `TxId`, None if it is unclaimed, or PDNG if unknown."""
        uetrs = {TransactionClaim.derive_id(uetr): uetr for uetr in derived_uetrs}
        claims = {
            uetrs[id_]: read_claim(lookup, uetrs[id_])
            for id_, lookup in (await self.duplicate_check.look_up(list(uetrs))).items()
            if not isinstance(lookup, Unused)
        }
        failure = None
        if len(claims) < len(uetrs):
            failure = await self.forms.synchronize({}, self.wallet.now_ms(), has_uetr=False)
        return {uetr: claims.get(uetr, failure) for uetr in derived_uetrs}

    async def find_undeclared(self, messages: Sequence[Message]) -> FileRejection | None:
        """Return the rejection of a file with a new payment in a form that `payment_id` excludes.

        Raises:
            OperationalError: It is unknown whether the payment is new.
        """
        setting = "uetr" if self.forms.current == "uetr" else self.forms.setting
        for message in messages if setting != "any" else ():
            if message.name[:8] not in ("pacs.008", "pacs.009") or get_form(message) == setting:
                continue
            ids = {derive_message_key(message)}
            if uetr := derive_transaction_uetr(message.content):
                ids |= {derive_payment_id(message.name, uetr), TransactionClaim.derive_id(uetr)}
            rivals, is_indexed = await self.database.read(read_other_forms, self.vault, [message])
            stored = await self.database.read(find_messages, ids)
            if rivals or stored:
                continue
            lookups = (await self.duplicate_check.look_up(list(ids))).values()
            if any(isinstance(use, Remembered | MarkerUse | PaymentUse) for use in lookups):
                continue
            if not is_indexed or any(isinstance(use, Unavailable) for use in lookups):
                raise OperationalError("cannot check yet whether a payment has been sent before")
            text = (
                f"Line {message.line}: PmtId/UETR is {'missing' if lacks_uetr(message) else 'set'}, "
                f'but this gateway has payment_id = "{setting}". The file was not stored. Send each '
                "payment with the ids that it was first sent with."
            )
            return FileRejection(message.reference or "", text, "PmtId/UETR", message)
        return None


def read_other_forms(
    connection: Connection, vault: Vault, messages: Sequence[Message]
) -> tuple[list[PaymentWithRow], bool]:
    """Return the stored payments that have the `TxId` of one of these in the other form, and
    whether the search was complete.
    """
    with_uetr = find_payments_with_uetr(connection, vault, MESSAGES, messages)
    keys = [key for key in with_uetr or () if parse_uetr_id(key)]
    for message in messages:
        uetr = derive_transaction_uetr(message.content)
        if uetr and not lacks_uetr(message):
            keys.append(derive_payment_id(message.name, uetr))
    rows = [
        row for row in find_messages(connection, keys).values() if row.state is not State.CHECKED
    ]
    pairs = decrypt_intact_rows(vault, rows) if rows else ()
    return [(row, item) for row, item in pairs if item], with_uetr is not None


def _identify_claim(message: Message, key: bytes) -> tuple[str, int]:
    """Return a message's derived UETR and attempt. Only without a UETR has each its own claim."""
    id_, uetr = parse_uetr_id(key), derive_transaction_uetr(message.content) or ""
    return uetr, id_.attempt if id_ and id_.uetr == uetr else 1


def _derive_claim_id(message: Message, key: bytes) -> bytes:
    return TransactionClaim.derive_id(*_identify_claim(message, key))
