"""Everything that the lookup of an id on the ledger can return.

A lookup describes an id. Only `comparison` says what that means for a message.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import NamedTuple, TypeAlias, TypeGuard

from tallystick.network.iso20022.xml_element import Amount
from tallystick.services.iso.messages.payment_status import Verdict
from tallystick.wallet.core.outcomes import Interim


@dataclass(frozen=True, slots=True)
class Unused:
    """The id has provably never been used."""


@dataclass(frozen=True, slots=True)
class Unavailable:
    """The lookup failed, so the id may or may not have been used."""

    reason: str


@dataclass(frozen=True, slots=True)
class Remembered:
    """f+1 validators confirm only how the transaction ended, as when its block is pruned."""

    is_settled: bool
    reason: str


@dataclass(frozen=True, slots=True)
class MarkerUse:
    """A marker has the id."""

    note: bytes
    amount_minor: int = 1
    valid_until_ms: int = 0
    """Its deadline, if its receipt has been read."""
    rejection: Verdict | None = None
    """The rejection that the caller has just recorded. Its note has only the reason code."""


class Settlement(NamedTuple):
    """When a payment settled, and its reference in account reports."""

    time_ms: int
    entry: str


class ReceiptDetails(NamedTuple):
    """What a payment's receipt has, and the books database lacks."""

    payload_root: bytes
    valid_until_ms: int
    earliest_ms: int = 0
    interim: Interim | None = None
    """The verified outcome of a pending payment, which is needed to cancel it."""


@dataclass(frozen=True, slots=True)
class PaymentUse:
    """A payment has the id, or another transaction, which has no payee or amount."""

    outcome: Settlement | Verdict
    """The status is RJCT, or PDNG while the payment is held or queued."""
    payee: bytes | None = None
    amount: Amount | None = None
    commitment: bytes = b""
    has_left_queue: bool = False
    """Whether it was revoked from the queue or expired in it."""
    receipt: ReceiptDetails | None = None
    digest_end: int | None = None
    """The end of its digest, which identifies it in the books database without a receipt."""


@dataclass(frozen=True, slots=True)
class Foreign:
    """Only other accounts of the bank have used the id. A former gateway may have paid from one of
    them, but a customer can also use any id.
    """

    account: bytes
    uses: tuple["Lookup", ...]

    @property
    def reason(self) -> str:
        return f"Account {self.account.hex()} has used this UETR. Set former_accounts in iso.toml."


Unknown: TypeAlias = Unavailable | Remembered | Foreign
"""The lookups that neither allow a payment nor show the transaction that has its id."""
Lookup: TypeAlias = Unused | Unavailable | Remembered | MarkerUse | PaymentUse | Foreign
Lookups: TypeAlias = Mapping[bytes, Lookup]
"""Lookups by id. A missing id has not been looked up."""


def get_note(lookup: Lookup) -> bytes:
    """Return a marker's note, or empty bytes for any other lookup."""
    return lookup.note if isinstance(lookup, MarkerUse) else b""


def get_receipt(lookup: Lookup) -> ReceiptDetails | None:
    """Return the details of a payment whose receipt is available."""
    return lookup.receipt if isinstance(lookup, PaymentUse) else None


def is_undecided(lookup: Lookup) -> bool:
    """Return whether a payment that has the id may still settle, or may have settled unseen."""
    if isinstance(lookup, Foreign):
        return any(map(is_undecided, lookup.uses))
    if isinstance(lookup, PaymentUse):
        return isinstance(lookup.outcome, Verdict) and not lookup.outcome.is_final
    return isinstance(lookup, Unavailable)


def is_settled_payment(lookup: Lookup) -> TypeGuard[PaymentUse]:
    """Return whether a lookup shows a payment that has settled, for whichever message."""
    return isinstance(lookup, PaymentUse) and isinstance(lookup.outcome, Settlement)
