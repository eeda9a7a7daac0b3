"""Records on the ledger under which UETR a `TxId` is paid.

A resend that adds or drops the UETR has another ledger id (`messages.transaction_ids`). Before the
gateway pays a message with a `TxId`, it therefore submits a marker, the claim, under an id that
both forms share. The ledger admits only one. Its note has the UETR that may be paid, and a hash of
the message.

A payment in the form that the bank has declared (`declared_forms`) only reads the claim, unless the
store has its other form. Each message is stored before it looks for the other, so at least one of
them finds it, and makes the claim for the one that may have proceeded.
"""

import re
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from typing import Final, NamedTuple
from uuid import UUID

from sqlalchemy import Connection

from tallystick.common.bounded_cache import BoundedCache
from tallystick.common.errors import OperationalError
from tallystick.network.iso20022.messages import Message
from tallystick.network.iso20022.xml_element import Amount
from tallystick.network.proofs.uetr_ids import derive_payment_id, parse_uetr_id
from tallystick.network.wire.digest import Tag
from tallystick.services.database.tables.gateway import MESSAGES, State
from tallystick.services.iso.messages.file_rejection import FileRejection
from tallystick.services.iso.messages.message_ids import (
    deduplication_hash,
    derive_message_key,
    get_uetr,
)
from tallystick.services.iso.messages.payment_status import (
    DUPLICATE_UETR,
    PENDING,
    REJECTED,
    Verdict,
    gateway_rejection_status,
)
from tallystick.services.iso.messages.transaction_ids import derive_transaction_uetr, lacks_uetr
from tallystick.services.iso.payment.amounts import resolve_ledger_amount
from tallystick.services.iso.payment.declared_forms import DeclaredForms, Lookups
from tallystick.services.iso.payment.duplicate_check import DuplicateCheck, EarlierTransaction
from tallystick.services.iso.payment.payment_routes import PaymentWithRow, StatusesByMessage
from tallystick.services.iso.payment.refusal_markers import RefusalRecorder
from tallystick.services.iso.store.message_index import find_payments_with_uetr
from tallystick.services.iso.store.message_store import decrypt_intact_rows, find_messages
from tallystick.services.personal_data.vault import Vault
from tallystick.services.sql.connections import Database
from tallystick.wallet.client import Wallet

CACHED_CLAIMS_MAX: Final = 4_000
"""Number of confirmed claims that are kept, so that a retry does not request their receipts."""
_CLAIM_ID: Final = Tag(b"tallystick/iso/txid-claim")
_NOTE_PREFIX: Final = b"TxId"
_UETR_ELEMENT: Final = re.compile(rb"<UETR>[^<]*</UETR>")

REUSED_TRANSACTION_ID: Final = gateway_rejection_status(
    DUPLICATE_UETR,
    "An earlier message with this TxId had different content, or added or lacked the UETR. It may "
    "have settled. Do not pay again. Request its status with a pacs.028.",
)
_NOT_INDEXED: Final = Verdict(PENDING, None, "The gateway is still indexing its stored messages.")
_ORIGINAL_NOT_PAID: Final = Verdict(
    PENDING,
    None,
    "This payment was first received with or without a UETR, unlike this message, and has not "
    "reached the ledger. If it has no status, resend it as it was first sent.",
)
ORIGINAL_LOST: Final = Verdict(
    PENDING,
    None,
    "Do not pay again: this TxId was used without a UETR. Resend that message.",
    is_waiting=True,
)
_UETR_REQUIRED: Final = Verdict(
    PENDING,
    None,
    'This bank has declared payment_id = "uetr", which is permanent. Resend the payment with its UETR.',
    is_waiting=True,
)
_FORM_CHANGED: Final = Verdict(
    PENDING,
    None,
    "payment_id has changed. The payment waits until earlier ones have expired.",
    is_waiting=True,
)


class Claim(NamedTuple):
    """The payment to which a `TxId` belongs."""

    uetr: str
    content_hash: bytes
    """12 bytes that do not depend on the message's UETR, `MsgId`, `CreDtTm` or version. Empty
    if the payment made no claim and its message is lost.
    """


def build_claim(message: Message) -> Claim:
    """Return the claim that a payment message makes on its `TxId`."""
    document = _UETR_ELEMENT.sub(b"", message.canonical, count=1)
    content_hash = deduplication_hash(replace(message, canonical=document))
    return Claim(get_uetr(message) or "", content_hash[:12])


@dataclass(frozen=True, slots=True)
class TransactionClaims:
    """Claims the `TxId` of each payment, and stops the messages that repeat or reuse one."""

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
                ids.add(self.forms.next_id)
                if self.forms.history:
                    claim_id = _derive_claim_id(message, row.key)
                    ids |= {claim_id, row.key, derive_payment_id(message.name, uetr)}
        return ids

    async def find_stopped(
        self, payments: Sequence[PaymentWithRow], lookups: Lookups | None = None
    ) -> StatusesByMessage:
        """Return the status, by message number, of each unsigned payment that must not proceed.

        One that only adds or drops the UETR gets the original's status. A rejection becomes AM05,
        because the original may have been paid again with a new UETR.
        """
        claims = await self.claim(payments, lookups)
        verdicts: StatusesByMessage = {}
        copies = []
        for row, message in payments:
            if isinstance(claim := claims.get(row.number), Verdict):
                verdicts[row.number] = claim
            elif claim is not None:
                own = build_claim(message)
                if derive_transaction_uetr(message.content) not in (own.uetr, claim.uetr):
                    continue  # payments that have their own UETRs may share a TxId
                if claim.content_hash not in (own.content_hash, b""):
                    verdicts[row.number] = REUSED_TRANSACTION_ID
                elif own.uetr != claim.uetr:
                    copies.append((row, message, derive_payment_id(message.name, claim.uetr)))
        used = await self.duplicate_check.find_earlier_transactions([item[2] for item in copies])
        for row, message, original_id in copies:
            verdict = self._build_copy_status(message, used.get(original_id))
            is_lost = claims[row.number] == (derive_transaction_uetr(message.content), b"")
            verdicts[row.number] = (
                ORIGINAL_LOST if is_lost and verdict.status != REJECTED else verdict
            )
        return verdicts

    async def claim(
        self, payments: Sequence[PaymentWithRow], lookups: Lookups | None = None
    ) -> dict[int, Claim | Verdict]:
        """Claim the `TxId` of each payment that needs it. Return the claim that the ledger has by
        message number, or PDNG if that is unknown.
        """
        payments = [item for item in payments if derive_transaction_uetr(item[1].content)]
        if not payments:
            return {}
        has_uetr = not all(lacks_uetr(message) for _, message in payments)
        if failure := await self.forms.synchronize(lookups or {}, self.wallet.now_ms(), has_uetr):
            return {row.number: failure for row, _ in payments}
        declared, has_history = self.forms.current, bool(self.forms.history)
        messages = [item for _, item in payments if has_history or lacks_uetr(item)]
        rivals, is_indexed = (
            await self.database.read(self._read_other_forms, messages) if messages else ([], True)
        )
        used = (
            await self._look_up(self.list_ids([*payments, *rivals]), lookups or {})
            if has_history
            else {}
        )
        contested = {_derive_claim_id(message, row.key) for row, message in rivals}
        claims: dict[int, Claim | Verdict] = {}
        claimants = []
        for row, message in payments:
            id_, uetr = (
                _derive_claim_id(message, row.key),
                derive_transaction_uetr(message.content) or "",
            )
            is_blocked = (
                not lacks_uetr(message) and self.wallet.now_ms() < self.forms.blocked_until_ms
            )
            since_ms = self.forms.uetr_since_ms
            is_excluded = lacks_uetr(message) and since_ms is not None and row.came_ms >= since_ms
            if lacks_uetr(message) and not is_indexed:
                claims[row.number] = _NOT_INDEXED
            elif id_ in self._confirmed or id_ in used:
                claims[row.number] = self._confirmed.get(id_) or _decode_claim(used[id_])
            elif is_blocked and row.key not in used:
                claims[row.number] = _FORM_CHANGED
            elif is_excluded and row.key not in used and id_ not in contested:
                claims[row.number] = _UETR_REQUIRED
            elif (
                id_ not in contested
                and get_uetr(message) != uetr
                and (original := used.get(derive_payment_id(message.name, uetr)))
            ):
                claims[row.number] = original.verdict if original.is_unknown else Claim(uetr, b"")
            elif id_ in contested or _get_form(message) != declared:
                claimants.append((row, message))
        return claims | await self._submit_claims(claimants, rivals, used, declared)

    async def _submit_claims(
        self,
        payments: Sequence[PaymentWithRow],
        rivals: Sequence[PaymentWithRow],
        used: Lookups,
        declared: str,
    ) -> dict[int, Claim | Verdict]:
        """Claim each `TxId` for the message that may have been paid without a claim.

        If the ledger and the store show none, that is the declared form, or else the one with a
        UETR, for which earlier releases made no claims.
        """

        def rank(payment: PaymentWithRow) -> tuple[bool, ...]:
            row, message = payment
            return (
                row.key not in used,
                not row.signed,
                _get_form(message) != declared,
                lacks_uetr(message),
            )

        ids = {row.number: _derive_claim_id(message, row.key) for row, message in payments}
        notes: dict[bytes, bytes] = {}
        claims: dict[bytes, Claim | Verdict] = {}
        for row, message in sorted([*rivals, *payments], key=rank):
            id_ = _derive_claim_id(message, row.key)
            notes.setdefault(id_, _encode_claim(build_claim(message)))
            if (use := used.get(row.key)) and use.is_unknown and not use.remembered_status:
                claims[id_] = use.verdict
        notes = {id_: notes[id_] for id_ in ids.values() if id_ not in claims}
        for id_, marker in (await self.refusals.reserve_unused_ids(notes)).items():
            claims[id_] = claim = _decode_claim(marker)
            if isinstance(claim, Claim):
                self._confirmed.put(id_, claim)
        return {number: claims[id_] for number, id_ in ids.items()}

    async def find_claim(self, derived_uetr: str) -> Claim | Verdict | None:
        """Return the claim on a `TxId`, None if there is none, or PDNG if that is unknown."""
        id_ = _hash_claim_id(derived_uetr, 1)
        if marker := (await self._look_up({id_}, {})).get(id_):
            return _decode_claim(marker)
        return await self.forms.synchronize({}, self.wallet.now_ms(), has_uetr=False)

    async def find_undeclared(self, messages: Sequence[Message]) -> FileRejection | None:
        """Return the rejection of a file with a new payment in a form that `payment_id` excludes.

        Raises:
            OperationalError: It is unknown whether the payment is new.
        """
        setting = "uetr" if self.forms.current == "uetr" else self.forms.setting
        for message in messages if setting != "any" else ():
            if message.name[:8] not in ("pacs.008", "pacs.009") or _get_form(message) == setting:
                continue
            ids = {derive_message_key(message)}
            if uetr := derive_transaction_uetr(message.content):
                ids |= {derive_payment_id(message.name, uetr), _hash_claim_id(uetr, 1)}
            rivals, is_indexed = await self.database.read(self._read_other_forms, [message])
            stored = await self.database.read(find_messages, ids)
            if rivals or stored:
                continue
            uses = (await self._look_up(ids, {})).values()
            if any(use.remembered_status or not use.is_unknown for use in uses):
                continue
            if uses or not is_indexed:
                raise OperationalError("cannot check yet whether a payment has been sent before")
            text = (
                f"Line {message.line}: PmtId/UETR is {'missing' if lacks_uetr(message) else 'set'}, "
                f'but this gateway has payment_id = "{setting}". The file was not stored. Send each '
                "payment with the ids that it was first sent with."
            )
            return FileRejection(message.reference or "", text, "PmtId/UETR", message)
        return None

    async def _look_up(self, ids: set[bytes], lookups: Lookups) -> dict[bytes, EarlierTransaction]:
        """Return the uses of ids by the gateway's own accounts."""
        uses = await self.duplicate_check.find_earlier_transactions(list(ids - lookups.keys()))
        return {
            id_: use for id_, use in {**lookups, **uses}.items() if use and not use.other_payments
        }

    def _read_other_forms(
        self, connection: Connection, messages: Sequence[Message]
    ) -> tuple[list[PaymentWithRow], bool]:
        """Return the stored payments that have the `TxId` of one of these in the other form, and
        whether the search was complete.
        """
        with_uetr = find_payments_with_uetr(connection, self.vault, MESSAGES, messages)
        keys = [key for key in with_uetr or () if parse_uetr_id(key)]
        for message in messages:
            uetr = derive_transaction_uetr(message.content)
            if uetr and not lacks_uetr(message):
                keys.append(derive_payment_id(message.name, uetr))
        rows = [
            row
            for row in find_messages(connection, keys).values()
            if row.state is not State.CHECKED
        ]
        pairs = decrypt_intact_rows(self.vault, rows) if rows else ()
        return [(row, item) for row, item in pairs if item], with_uetr is not None

    def _build_copy_status(self, message: Message, original: EarlierTransaction | None) -> Verdict:
        if original is None:
            return _ORIGINAL_NOT_PAID
        amount = resolve_ledger_amount(message, self.wallet.terms.exponents)
        is_same_amount = amount == Amount(original.asset or "", original.amount_minor or 0)
        if original.verdict.status == REJECTED or not (is_same_amount or original.is_unknown):
            return REUSED_TRANSACTION_ID
        return original.verdict


def _get_form(message: Message) -> str:
    return "txid" if lacks_uetr(message) else "uetr"


def _derive_claim_id(message: Message, key: bytes) -> bytes:
    """Return the id of a message's claim. Without a UETR, each attempt has its own."""
    id_, uetr = parse_uetr_id(key), derive_transaction_uetr(message.content) or ""
    return _hash_claim_id(uetr, id_.attempt if id_ and id_.uetr == uetr else 1)


def _hash_claim_id(derived_uetr: str, attempt: int) -> bytes:
    return _CLAIM_ID.hash(f"{derived_uetr} {attempt}".encode())


def _encode_claim(claim: Claim) -> bytes:
    return _NOTE_PREFIX + UUID(claim.uetr).bytes + claim.content_hash


def _decode_claim(marker: EarlierTransaction) -> Claim | Verdict:
    if not marker.note.startswith(_NOTE_PREFIX):
        return marker.verdict if marker.is_unknown else REUSED_TRANSACTION_ID
    return Claim(str(UUID(bytes=marker.note[4:20])), marker.note[20:])
