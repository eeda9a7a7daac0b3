"""One line of an account's history, and the totals of a period, read from the books' JSON.

A line is what the books say. With its receipt it is proven: `Wallet.incoming` gives each payment with one that has been verified.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime
from decimal import Decimal
from typing import Annotated, Any

from msgspec import Meta, Struct

from tallystick.network.proofs.hex_repr import readable
from tallystick.network.proofs.receipts import Receipt
from tallystick.network.wire.ids import AccountId, PaymentId
from tallystick.wallet.transport.responses import HexText, Text

Minor = Annotated[str, Meta(pattern="^-?[0-9]{1,38}$")]
Place = Annotated[str, Meta(pattern="^[0-9]{1,13}-[0-9]{1,7}$")]
Exponent = Annotated[int, Meta(ge=0, le=18)]


INDEX_MAX = 2**63 - 1
"""Larger than any index in a block."""
OPEN = ("queued", "held")
"""States in which a payment waits, and has no outcome yet."""
STATUSES = ("settled", "rejected", "expired", *OPEN)
"""The statuses that this release understands."""
UNKNOWN = "unknown"
"""Status of an entry that this release cannot decode or verify, such as a later kind of payment."""


class PartyAnswer(Struct, frozen=True):
    account: HexText
    participant: int | None = None
    bank: Text = ""


class LineAnswer(Struct, frozen=True):
    """A line as the books write it; what else a newer release says is passed over."""

    place: Place
    time_ms: int
    account: HexText
    asset: Text
    exponent: Exponent
    moved_minor: Minor
    balance_minor: Minor
    amount_minor: Minor
    status: Text
    id: HexText
    other: PartyAnswer | None = None
    reason: Text | None = None
    advice: Text | None = None
    reference: Text | None = None
    request: HexText | None = None
    refunds: Place | None = None
    receipt: dict[str, Any] | None = None


class AsOfAnswer(Struct, frozen=True):
    """The newest block that the books knew when they answered."""

    height: int
    time_ms: int


class PageAnswer(Struct, frozen=True):
    lines: tuple[dict[str, Any], ...]
    """Decoded one by one, see `lines.decode_line`."""
    as_of: AsOfAnswer
    next: Place | None = None


class PaymentAnswer(Struct, frozen=True):
    """One payment, as far as it matters whether there was one."""

    place: Place
    status: Text
    reason: Text | None = None


class TotalsAnswer(Struct, frozen=True):
    asset: Text
    exponent: Exponent
    opening_minor: Minor
    in_minor: Minor
    out_minor: Minor
    closing_minor: Minor
    payments: int


class StatusAnswer(Struct, frozen=True):
    height: int
    time_zone: Text = "UTC"


class DecisionAnswer(Struct, frozen=True):
    """One thing that was changed."""

    kind: Text
    from_height: int
    after: Text
    before: Text | None = None
    asset: Text | None = None
    exponent: Exponent | None = None
    rule: Text | None = None
    tier: int | None = None
    account: HexText | None = None
    role: Text | None = None


class ChangeAnswer(Struct, frozen=True):
    """A signed change, as the books tell it."""

    place: Place
    time_ms: int
    account: PartyAnswer
    keys: tuple[HexText, ...]
    id: HexText
    decisions: tuple[DecisionAnswer, ...]


class ChangesAnswer(Struct, frozen=True):
    changes: tuple[ChangeAnswer, ...]
    as_of: AsOfAnswer
    next: Place | None = None


class ProofsMade(Struct, frozen=True):
    why: Text = ""


class ProofsAnswer(Struct, frozen=True):
    made: ProofsMade | None = None


class StatementAnswer(Struct, frozen=True):
    account: HexText
    first_height: int
    last_height: int
    totals: tuple[TotalsAnswer, ...]
    lines: tuple[dict[str, Any], ...]
    as_of: AsOfAnswer


@dataclass(frozen=True, slots=True)
class Entry:
    """One payment as one account saw it."""

    place: str
    """Where it stands on the ledger, such as `48210-17`: for ever the same. Keep the last one, and go on from there."""
    time_ms: int
    account: AccountId
    counterparty: AccountId | None
    """Who paid, or was paid; None for money that was issued."""
    bank: str
    """The counterparty's, if it is known."""
    asset: str
    amount: Decimal
    """What the payment was about."""
    moved: Decimal
    """What the account's balance changed by: negative when money left, 0 when nothing moved.

    It is also positive when the reserved funds of a held payment return. Use `received` to test for
    an incoming payment.
    """
    balance: Decimal
    """Afterwards."""
    status: str
    """settled, rejected, expired, queued or held. Any other value marks an entry of a later release."""
    reason: str
    """Why it did not settle, such as INSUFFICIENT_FUNDS; empty if it did, or if that is not for this account to know."""
    advice: str
    """What to do now about a payment that did not settle."""
    id: PaymentId
    reference: str
    """What the payer's bank calls it; empty for others."""
    receipt: Receipt | None = field(default=None, compare=False)
    """Verified, where there is one."""
    request: bytes = b""
    """What it names: a payment request, as `PaymentRequest.commitment`, or by its root the message that both banks have; empty for nothing."""
    order: str = ""
    """The reference of that request, if this wallet has made it or was told of it (`Wallet.expect`)."""
    refunds: str = ""
    """The place of the payment that this one gives back, in whole or in part; empty for other payments."""

    __repr__ = readable

    def __str__(self) -> str:
        if self.status not in STATUSES:
            return f"entry {self.place} ({self.status}): upgrade tallystick to read it"
        verb = "from" if self.received else "to"
        whom = "issued" if self.counterparty is None else f"{verb} {self.counterparty.hex()}"
        still = "it may still settle" if self.status in OPEN else "no money moved"
        said = "" if self.status == "settled" else f" ({self.status}: {self.reason or still})"
        said += ", reserved funds returned" if self.moved > 0 and not self.received else ""
        what = f", {self.order}" if self.order else ""
        what += f", refund of {self.refunds}" if self.refunds else ""
        return (
            f"{self.moved or self.amount} {self.asset} {whom}{what}{said}, balance {self.balance}"
        )

    @property
    def received(self) -> bool:
        """Whether this entry is a settled payment into the account."""
        return self.status == "settled" and self.moved > 0

    @property
    def time(self) -> datetime:
        """Of its block, in UTC."""
        return datetime.fromtimestamp(self.time_ms / 1000, UTC)


@dataclass(frozen=True, slots=True)
class Totals:
    """A period in one asset: opening + came_in - went_out = closing."""

    asset: str
    opening: Decimal
    came_in: Decimal
    went_out: Decimal
    closing: Decimal
    payments: int


@dataclass(frozen=True, slots=True)
class Statement:
    """An account's statement over a period."""

    account: AccountId
    first_height: int
    last_height: int
    totals: tuple[Totals, ...]
    entries: tuple[Entry, ...]
    """In the order of the ledger."""

    __repr__ = readable


def entry_of(line: LineAnswer, receipt: Receipt | None = None) -> Entry:
    """The line for an app."""
    other = line.other
    return Entry(
        place=line.place,
        time_ms=line.time_ms,
        account=AccountId(bytes.fromhex(line.account)),
        counterparty=None if other is None else AccountId(bytes.fromhex(other.account)),
        bank="" if other is None else other.bank,
        asset=line.asset,
        amount=decimal_of(line.amount_minor, line.exponent),
        moved=decimal_of(line.moved_minor, line.exponent),
        balance=decimal_of(line.balance_minor, line.exponent),
        status=line.status,
        reason=line.reason or "",
        advice=line.advice or "",
        id=PaymentId(bytes.fromhex(line.id)),
        reference=line.reference or "",
        request=bytes.fromhex(line.request or ""),
        refunds=line.refunds or "",
        receipt=receipt,
    )


def statement_of(answer: StatementAnswer, lines: Iterable[LineAnswer]) -> Statement:
    """Build the statement from a response and its decoded lines."""
    totals = tuple(
        Totals(
            asset=each.asset,
            opening=decimal_of(each.opening_minor, each.exponent),
            came_in=decimal_of(each.in_minor, each.exponent),
            went_out=decimal_of(each.out_minor, each.exponent),
            closing=decimal_of(each.closing_minor, each.exponent),
            payments=each.payments,
        )
        for each in answer.totals
    )
    account = AccountId(bytes.fromhex(answer.account))
    entries = tuple(entry_of(line) for line in lines)
    return Statement(account, answer.first_height, answer.last_height, totals, entries)


def place_from(text: str) -> tuple[int, int]:
    """Height and index of a place. A height alone stands for the end of its block."""
    height, _, index = text.partition("-")
    return int(height), int(index) if index else INDEX_MAX


def decimal_of(minor: str, exponent: int) -> Decimal:
    """Minor units as people write them, with all decimal places."""
    return Decimal(int(minor)).scaleb(-exponent)


Filters = Mapping[str, str | int | None]
