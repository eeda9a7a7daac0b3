"""Every kind of marker that the gateway writes, with its id and its 32-byte note.

A marker (`wallet.core.marker_transactions`) keeps a fact on the ledger, where no restore can undo
it. Ids and notes are a permanent format: see section 15 of the wire formats. A note does not always
name its kind, so a reader decodes it as the kind whose id it has looked up.
"""

from dataclasses import dataclass
from datetime import date
from struct import Struct
from typing import Final, TypeAlias
from uuid import UUID

from tallystick.network.proofs.uetr_ids import derive_claim_id
from tallystick.network.wire.digest import Tag
from tallystick.network.wire.ids import AccountId
from tallystick.wallet.core.marker_transactions import (
    FORMER_ACCOUNT_PREFIX,
    REJECTION_PREFIX,
    derive_former_account_id,
    is_uetr_assignment,
)
from tallystick.wallet.core.refund_ids import refund_id

NOTE_BYTES: Final = 32

_MISSED_DATE_ID: Final = Tag(b"tallystick/iso/missed-date")
_FINGERPRINT_ID: Final = Tag(b"tallystick/iso/fingerprint")
_CLAIM_ID: Final = Tag(b"tallystick/iso/txid-claim")
_FLAG_ID: Final = Tag(b"tallystick/iso/payment-id")
_MISSED_DATE_PREFIX: Final = b"missed-date:"
_CLAIM_PREFIX: Final = b"TxId"
_FILE_PREFIX: Final = b"pain.001".ljust(16, b"\0")
_FLAG: Final = Struct(">16sQQ")
_UETR_FIELD: Final = slice(12, 28)
"""Where a refusal has its UETR, after the prefix and a reason code of four letters."""


@dataclass(frozen=True, slots=True)
class Refusal:
    """Uses up a payment's id, with the ISO 20022 reason code of its rejection."""

    id: bytes
    code: str
    uetr: str | None = None
    """For an id that is derived from a `TxId`, the UETR under which that `TxId` is paid instead."""

    @property
    def note(self) -> bytes:
        uetr = UUID(self.uetr).bytes if self.uetr else b""
        return _pad_note(REJECTION_PREFIX + self.code.encode() + uetr)

    @staticmethod
    def decode_uetr(note: bytes) -> str | None:
        return str(UUID(bytes=note[_UETR_FIELD])) if is_uetr_assignment(note) else None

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


class TransactionClaim:
    """Reads the marker with which releases up to 0.6.0 assigned a `TxId` to a payment."""

    @staticmethod
    def derive_id(derived_id: bytes) -> bytes:
        return _CLAIM_ID.hash(f"{UUID(bytes=derived_id[16:])} 1".encode())

    @staticmethod
    def decode_uetr(note: bytes, derived_id: bytes) -> str | None:
        """Return the UETR of the claim's payment, unless that payment had none."""
        uetr = note[4:20]
        has_uetr = note.startswith(_CLAIM_PREFIX) and uetr != derived_id[16:]
        return str(UUID(bytes=uetr)) if has_uetr else None


@dataclass(frozen=True, slots=True)
class FileClaim:
    """Assigns a `MsgId` to one pain.001. The id is the file's key."""

    id: bytes
    payments_hash: bytes

    @property
    def note(self) -> bytes:
        return _FILE_PREFIX + self.payments_hash


@dataclass(frozen=True, slots=True)
class UetrFlag:
    """Says that a bank requires UETRs. Validators remember its id even without its block."""

    since_ms: int
    until_ms: int
    """The time until which earlier payments are valid, or 0 if there were none."""

    @property
    def id(self) -> bytes:
        return self.derive_id()

    @property
    def note(self) -> bytes:
        return _FLAG.pack(b"uetr", self.since_ms, self.until_ms)

    @staticmethod
    def derive_id() -> bytes:
        return _FLAG_ID.hash(b"uetr")

    @staticmethod
    def decode_note(note: bytes) -> "UetrFlag":
        _, since_ms, until_ms = _FLAG.unpack(_pad_note(note))
        return UetrFlag(since_ms, until_ms)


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
    | FileClaim
    | UetrFlag
    | FormerAccount
    | ReturnReservation
    | ReturnClaim
)


def _pad_note(note: bytes) -> bytes:
    return note.ljust(NOTE_BYTES, b"\0")
