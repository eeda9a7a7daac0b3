"""Every kind of marker that the gateway writes, with its id and its 32-byte note.

A marker (`wallet.core.marker_transactions`) keeps a fact on the ledger, where no restore can undo
it. Ids and notes are a permanent format: see section 15 of the wire formats. A note does not always
name its kind, so a reader decodes it as the kind whose id it has looked up.
"""

from dataclasses import dataclass
from datetime import date
from struct import Struct
from typing import Final, NamedTuple, TypeAlias
from uuid import UUID

from tallystick.network.proofs.uetr_ids import derive_claim_id
from tallystick.network.wire.digest import Tag
from tallystick.network.wire.ids import AccountId
from tallystick.wallet.core.marker_transactions import (
    FORMER_ACCOUNT_PREFIX,
    REJECTION_PREFIX,
    derive_former_account_id,
)
from tallystick.wallet.core.refund_ids import refund_id

NOTE_BYTES: Final = 32

_MISSED_DATE_ID: Final = Tag(b"tallystick/iso/missed-date")
_FINGERPRINT_ID: Final = Tag(b"tallystick/iso/fingerprint")
_CLAIM_ID: Final = Tag(b"tallystick/iso/txid-claim")
_DECLARATION_ID: Final = Tag(b"tallystick/iso/payment-id")
_MISSED_DATE_PREFIX: Final = b"missed-date:"
_CLAIM_PREFIX: Final = b"TxId"
_FILE_PREFIX: Final = b"pain.001".ljust(16, b"\0")
_DECLARATION: Final = Struct(">16sQQ")


@dataclass(frozen=True, slots=True)
class Refusal:
    """Uses up a payment's id, with the ISO 20022 reason code of its rejection."""

    id: bytes
    code: str

    @property
    def note(self) -> bytes:
        return _pad_note(REJECTION_PREFIX + self.code.encode())

    @staticmethod
    def decode_note(note: bytes) -> str | None:
        if not note.startswith(REJECTION_PREFIX):
            return None
        return note.removeprefix(REJECTION_PREFIX).rstrip(b"\0").decode(errors="replace")[:4]


@dataclass(frozen=True, slots=True)
class MissedDate:
    """The value date that an attempt has missed. The next attempt needs a later one."""

    payment_id: bytes
    day: date | None
    """None for a payment that was recalled from the queue, and must get no further attempt."""

    @property
    def id(self) -> bytes:
        return self.derive_id(self.payment_id)

    @property
    def note(self) -> bytes:
        if self.day is None:
            return Refusal(self.id, "DS02").note
        return _pad_note(_MISSED_DATE_PREFIX + self.day.isoformat().encode())

    @staticmethod
    def derive_id(payment_id: bytes) -> bytes:
        return _MISSED_DATE_ID.hash(payment_id)

    @staticmethod
    def decode_note(note: bytes) -> date | None:
        if not note.startswith(_MISSED_DATE_PREFIX):
            return None
        return date.fromisoformat(note.removeprefix(_MISSED_DATE_PREFIX).rstrip(b"\0").decode())


@dataclass(frozen=True, slots=True)
class Fingerprint:
    """The fingerprint of a payment that cannot carry one. The id covers the transaction's deadline,
    because another message may be paid under the payment's id if this transaction is lost.
    """

    payment_id: bytes
    valid_until_ms: int
    note: bytes

    @property
    def id(self) -> bytes:
        return self.derive_id(self.payment_id, self.valid_until_ms)

    @staticmethod
    def derive_id(payment_id: bytes, valid_until_ms: int) -> bytes:
        return _FINGERPRINT_ID.hash(payment_id + valid_until_ms.to_bytes(8))


class Claim(NamedTuple):
    """The payment to which a `TxId` belongs."""

    uetr: str
    content_hash: bytes
    """12 bytes that do not depend on the message's UETR, `MsgId`, `CreDtTm` or version. Empty
    if the payment made no claim and its message is lost.
    """


@dataclass(frozen=True, slots=True)
class TransactionClaim:
    """Assigns a `TxId`, given as the UETR that is derived from it, to one payment."""

    derived_uetr: str
    attempt: int
    claim: Claim

    @property
    def id(self) -> bytes:
        return self.derive_id(self.derived_uetr, self.attempt)

    @property
    def note(self) -> bytes:
        return _CLAIM_PREFIX + UUID(self.claim.uetr).bytes + self.claim.content_hash

    @staticmethod
    def derive_id(derived_uetr: str, attempt: int = 1) -> bytes:
        return _CLAIM_ID.hash(f"{derived_uetr} {attempt}".encode())

    @staticmethod
    def decode_note(note: bytes) -> Claim | None:
        if not note.startswith(_CLAIM_PREFIX):
            return None
        return Claim(str(UUID(bytes=note[4:20])), note[20:])


@dataclass(frozen=True, slots=True)
class FileClaim:
    """Assigns a `MsgId` to one pain.001. The id is the file's key."""

    id: bytes
    payments_hash: bytes

    @property
    def note(self) -> bytes:
        return _FILE_PREFIX + self.payments_hash


class FormChange(NamedTuple):
    """A change of the setting `payment_id`."""

    form: str
    since_ms: int
    until_ms: int
    """The time until which earlier payments are valid."""


@dataclass(frozen=True, slots=True)
class Declaration:
    """One of the numbered changes of `payment_id`, counted from 0."""

    number: int
    change: FormChange

    @property
    def id(self) -> bytes:
        return self.derive_id(self.number)

    @property
    def note(self) -> bytes:
        return _encode_change(self.change)

    @staticmethod
    def derive_id(number: int) -> bytes:
        return _DECLARATION_ID.hash(number.to_bytes(4))

    @staticmethod
    def decode_note(note: bytes) -> FormChange:
        """Decode a note. An empty one gives an empty form and times of 0."""
        form, since_ms, until_ms = _DECLARATION.unpack(_pad_note(note))
        return FormChange(form.rstrip(b"\0").decode(errors="replace"), since_ms, until_ms)


@dataclass(frozen=True, slots=True)
class UetrFlag:
    """Precedes the declaration of `uetr`. Validators remember its id even without its block."""

    change: FormChange

    @property
    def id(self) -> bytes:
        return self.derive_id()

    @property
    def note(self) -> bytes:
        return _encode_change(self.change)

    @staticmethod
    def derive_id() -> bytes:
        return _DECLARATION_ID.hash(b"uetr")


@dataclass(frozen=True, slots=True)
class FormerAccount:
    """One of the numbered accounts from which the gateway paid before it used `owner`."""

    owner: AccountId
    number: int
    account: AccountId

    @property
    def id(self) -> bytes:
        return derive_former_account_id(self.owner, self.number)

    @property
    def note(self) -> bytes:
        return FORMER_ACCOUNT_PREFIX + self.account

    @staticmethod
    def decode_note(note: bytes) -> AccountId | None:
        if not note.startswith(FORMER_ACCOUNT_PREFIX):
            return None
        return AccountId(note.removeprefix(FORMER_ACCOUNT_PREFIX))


@dataclass(frozen=True, slots=True)
class ReturnReservation:
    """Takes a refund id of the payment at a ledger position. Its amount is that of the return."""

    height: int
    index: int
    number: int
    return_id: bytes

    @property
    def id(self) -> bytes:
        return refund_id(self.height, self.index, self.number)

    @property
    def note(self) -> bytes:
        return self.return_id


@dataclass(frozen=True, slots=True)
class ReturnClaim:
    """Like `ReturnReservation`, for a payment to an account whose ids the gateway cannot use."""

    height: int
    index: int
    return_id: bytes

    @property
    def id(self) -> bytes:
        return derive_claim_id(self.height, self.index, self.return_id)

    @property
    def note(self) -> bytes:
        return self.return_id


Marker: TypeAlias = (
    Refusal
    | MissedDate
    | Fingerprint
    | TransactionClaim
    | FileClaim
    | Declaration
    | UetrFlag
    | FormerAccount
    | ReturnReservation
    | ReturnClaim
)


def _encode_change(change: FormChange) -> bytes:
    return _DECLARATION.pack(change.form.encode(), change.since_ms, change.until_ms)


def _pad_note(note: bytes) -> bytes:
    return note.ljust(NOTE_BYTES, b"\0")
