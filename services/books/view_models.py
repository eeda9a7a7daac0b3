"""What the books answer, as plain values: the interface, the streams, the pages and the tests all speak of these.

What somebody may not see (`visibility`) is None or empty in them already. Amounts are integers in minor units; `asset.exponent` says how
people write them.
"""

from dataclasses import dataclass
from enum import StrEnum
from typing import Generic, TypeVar

from tallystick.network.proofs.receipts import Finding
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.books.cursor import Place
from tallystick.services.books.unknown_entries import EntryStatus

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class Asset:
    code: str
    exponent: int
    """Decimal places."""


@dataclass(frozen=True, slots=True)
class Party:
    """An account, and the bank that it belongs to. `bank` is empty for an account that does not exist."""

    account: bytes
    participant: int | None
    bank: str
    name: str = ""
    """In the directory of the viewer's bank; empty where nobody is to know, or has asked."""


@dataclass(frozen=True, slots=True)
class Waited:
    """A payment that began to wait for money or for a person."""

    digest: bytes
    ended: Place | None
    """Its final outcome; None while it waits."""


@dataclass(frozen=True, slots=True)
class Line:
    """One payment as one of its accounts saw it."""

    place: Place
    time_ms: int
    """Of its block."""
    account: bytes
    other: Party | None
    """Who paid, or was paid; None for an issue."""
    asset: Asset
    moved_minor: int
    """What the account's balance changed by: negative when money left, 0 when nothing moved."""
    balance_minor: int
    """Afterwards."""
    asked_minor: int
    """What the payment was about."""
    status: EntryStatus
    reason: RejectReason | None
    cause: int
    """See `network.proofs.receipts.Cause`."""
    id: bytes
    reference: str | None = None
    findings: tuple[Finding, ...] = ()
    request: bytes | None = None
    """What it names: a payment request by its commitment, or by its root a message that both banks have."""
    refunds: Place | None = None
    """The payment that it gives back."""
    waited: Waited | None = None
    """Of an outcome that says that the payment waits: what became of it."""


@dataclass(frozen=True, slots=True)
class KnownPayment:
    """One outcome in ledger order, of any kind."""

    place: Place
    time_ms: int
    kind: int
    """The tag of its kind: `network.wire.transactions`."""
    payer: Party
    payee: Party | None
    asset: Asset | None
    asked_minor: int | None
    status: EntryStatus
    reason: RejectReason | None
    cause: int
    id: bytes
    reference: str | None = None
    findings: tuple[Finding, ...] = ()
    request: bytes | None = None
    """What it names: a payment request by its commitment, or by its root a message that both banks have."""
    refunds: Place | None = None
    """The payment that it gives back."""
    waited: Waited | None = None
    """Of an outcome that says that the payment waits: what became of it."""


@dataclass(frozen=True, slots=True)
class AsOf:
    """Up to where the books had come when they answered: one snapshot for everything in the answer."""

    height: int
    time_ms: int


@dataclass(frozen=True, slots=True)
class Page(Generic[T]):
    """Some of what was asked for, and how to go on."""

    lines: tuple[T, ...]
    as_of: AsOf
    next: Place | None
    """Ask again from here for more; None: that was all."""
    searched_to: Place | None = None
    """A search that looked at as much as one answer may, and came this far."""


@dataclass(frozen=True, slots=True)
class Balance:
    """What an account held of an asset."""

    asset: Asset
    balance_minor: int
    since: Place | None
    """The payment after which it was so; None: it never held any."""


@dataclass(frozen=True, slots=True)
class Totals:
    """An account's period in one asset: opening + came in - went out = closing."""

    asset: Asset
    opening_minor: int
    in_minor: int
    out_minor: int
    closing_minor: int
    payments: int
    lowest_minor: int
    lowest_at: Place | None


@dataclass(frozen=True, slots=True)
class KnownAccount:
    """An account and what its bank has said of it."""

    account: bytes
    participant: int
    bank: str
    serial: int
    """0 is the bank's root account."""
    tier: int


@dataclass(frozen=True, slots=True)
class Point:
    """A balance at a time, for a line over a day or a year."""

    time_ms: int
    balance_minor: int


@dataclass(frozen=True, slots=True)
class Refusals:
    """Payments that did not settle, by reason."""

    reason: RejectReason
    asset: Asset | None
    """None for a code that does not exist, and for what pays nothing."""
    payments: int
    asked_minor: int
    usual: float
    """How many there were in the same part of a day, on average of the seven days before."""


@dataclass(frozen=True, slots=True)
class Flow:
    """What one bank sent and received of one asset. The words are those of the Basel Committee's monitoring tools for intraday
    liquidity (BCBS 248)."""

    participant: int
    bank: str
    asset: Asset
    in_minor: int
    """Gross payments received, those between accounts of the bank included, as in `out_minor`."""
    out_minor: int
    payments: int
    """Sent."""
    refused: int
    liquidity_max_minor: int
    """Daily maximum liquidity usage: the most by which payments sent ever exceeded those received since the period began."""
    timed: int
    """Time-specific obligations that were met: settled by the time that the payer had named."""
    timed_minor: int
    missed: int
    """Those that were not."""

    @property
    def net_minor(self) -> int:
        """Received less sent."""
        return self.in_minor - self.out_minor


@dataclass(frozen=True, slots=True)
class Position:
    """What a bank holds of an asset over all its accounts."""

    participant: int
    bank: str
    asset: Asset
    balance_minor: int
    own_minor: int
    """In the bank's own account."""

    @property
    def customers_minor(self) -> int:
        """In all other accounts, and what waits."""
        return self.balance_minor - self.own_minor


@dataclass(frozen=True, slots=True)
class Supply:
    """How much there is of an asset."""

    asset: Asset
    participant: int
    bank: str
    """Who issues it."""
    issued_minor: int
    with_issuer_minor: int
    """What the issuer's own accounts hold of it."""
    fresh_minor: int
    """What was issued since the time that was asked for."""
    cap_minor: int
    """How much there may ever be."""

    @property
    def circulating_minor(self) -> int:
        """What all others hold."""
        return self.issued_minor - self.with_issuer_minor


@dataclass(frozen=True, slots=True)
class Quarter:
    """What settled within a quarter of an hour: added up over the day it is the throughput."""

    time_ms: int
    """When it began."""
    settled_minor: int
    payments: int


@dataclass(frozen=True, slots=True)
class Usage:
    """How much of its limit for 24 hours an account has used."""

    party: Party
    asset: Asset
    used_minor: int
    """As the rule counts it: in whole hours, and so over up to 25."""
    limit_minor: int | None
    """None: no limit is set, so nothing may leave."""
    cap_minor: int | None
    """What one payment may be."""
    headroom_minor: int
    """The largest payment that the rules would let pass now; the balance may be less."""


class Decided(StrEnum):
    """What people can change while the network runs."""

    LIMIT = "limit"
    TIER = "tier"
    ASSET = "asset"
    ROLE = "role"


@dataclass(frozen=True, slots=True)
class Decision:
    """One thing that was changed: what, what it was before, and what it is since."""

    kind: Decided
    since_height: int
    """The first block in which it holds."""
    asset: Asset | None = None
    """Of a limit, and the asset that was added."""
    rule: int = 0
    """Of a limit: the number of its AML rule."""
    tier: int = 0
    """Of a limit: for accounts of which tier."""
    account: Party | None = None
    """Whose tier it is."""
    role: str = ""
    before: int | None = None
    """Minor units of a limit, an account's tier; None: there was none."""
    after: int | None = None
    """The same; of a new asset how much of it there may be."""
    holder_before: Party | None = None
    """Who had the role; None: nobody had been given it."""
    holder: Party | None = None
    """Who has the role, or may issue the asset."""
    after_ms: int = 0
    """Of a successor: how long the governor must have given no sign of life."""


@dataclass(frozen=True, slots=True)
class SignedChange:
    """One signed transaction with all that it changed."""

    place: Place
    time_ms: int
    account: Party
    """Whose keys signed."""
    keys: tuple[bytes, ...]
    """Those that signed it."""
    id: bytes
    decisions: tuple[Decision, ...]
    """Without those that the viewer may not know of. Empty: a sign of life of the governor."""


class MemberState(StrEnum):
    """How a member's node is, as it said itself."""

    LEVEL = "level"
    """It answers, and has the newest blocks."""
    BEHIND = "behind"
    """It answers, and others have newer blocks."""
    HALTED = "halted"
    """It answers, and has stopped by itself."""
    SILENT = "silent"
    """It does not answer."""
    UNKNOWN = "unknown"
    """Nobody has asked it yet."""


@dataclass(frozen=True, slots=True)
class VotingMember:
    """A member that votes in this epoch."""

    id: int
    name: str
    participant: int
    bank: str
    last_vote: AsOf | None
    """The newest block that it signed, as far as certificates show: a quorum's first votes are enough for one, so a member that is well may
    be in none of the last ones, which is None."""
    state: MemberState
    height: int | None
    """Of its last block, when it last answered."""
    behind: int
    """How many blocks others had more then."""
    answered_ms: int | None
    """When it last answered; None: never."""
    sentence: str
    """Why it does not answer, or has halted; empty: it is well."""

    @property
    def is_up(self) -> bool:
        """Whether it takes part. Where nobody asked, its votes tell."""
        if self.state is MemberState.UNKNOWN:
            return self.last_vote is not None
        return self.state is MemberState.LEVEL


@dataclass(frozen=True, slots=True)
class OpenAlarm:
    """What a person must look at."""

    kind: str
    since_ms: int
    height: int
    about: str
    sentence: str


@dataclass(frozen=True, slots=True)
class Ruled:
    """What somebody decided about a payment that waits."""

    place: Place
    time_ms: int
    officer: Party
    """The account that signed it."""


@dataclass(frozen=True, slots=True)
class Usual:
    """What a payer sent of one asset in the days before, as far as one answer looks back."""

    payments: int
    days: int
    largest_minor: int
    typical_minor: int
    """The median."""
    to_this_payee: int
    """How many of them went to the payee of the payment that waits."""


@dataclass(frozen=True, slots=True)
class PayerActivity:
    """What a payer has sent in one asset since a payment of theirs was held."""

    asset: Asset
    payments: int
    """Settled payments."""
    total_minor: int
    to_this_payee: int
    """Settled payments to the payee of the held payment."""
    to_this_payee_minor: int
    is_partial: bool
    """True if there are more settled payments than were counted."""
    held: int
    """Later payments that are also held."""
    held_minor: int


@dataclass(frozen=True, slots=True)
class Case:
    """A payment that waits for a person, or did."""

    payment: KnownPayment
    """As it began to wait."""
    digest: bytes
    """What a decision names."""
    until_ms: int
    """If nobody has decided by then, it ends and the money is free again."""
    ended: KnownPayment | None
    """Its final outcome; None while it waits."""
    decisions: tuple[Ruled, ...]
    """Oldest first."""
    usual: Usual | None
    """For those who decide, and who supervise."""
    since_held: tuple[PayerActivity, ...] | None = None
    """For reviewers and supervisors, while the payment is held."""


@dataclass(frozen=True, slots=True)
class CasePage:
    """One page of cases, oldest first."""

    cases: tuple[Case, ...]
    total: int
    """The number of cases on all pages."""
    next: Place | None
    """Cursor of the next page; None on the last page."""


Payment = KnownPayment
"""Its name in earlier releases."""
