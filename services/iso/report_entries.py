"""Converts lines of an account's history to report entries, with details from stored messages.

The messages come from an implementation of `ReportDataSource`. A payment without a message is
described with ledger data only: the accounts, the banks, the payer's reference, and the UETR if the
id was derived from one.
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import date, datetime
from typing import Final, NamedTuple, Protocol
from zoneinfo import ZoneInfo

from sqlalchemy import Connection, select

from tallystick.network.iso20022.camt_writer import Entry
from tallystick.network.iso20022.entry_details import Details, details_of
from tallystick.network.iso20022.messages import Message
from tallystick.network.iso20022.values import Account, Agent, PaymentIds, Remittance
from tallystick.network.proofs.receipts import Cause
from tallystick.network.proofs.uetr_ids import parse_uetr_id
from tallystick.services.books.projection.decoded_transactions import INSTRUCTION, REDEEM, SEIZE
from tallystick.services.books.queries.business_dates import assets_with_calendar, business_date
from tallystick.services.books.queries.name_lookup import bank_name
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.view_models import Line
from tallystick.services.iso.account_ids import short_account_number
from tallystick.services.iso.booked_balances import booked_minor

_NOTES: Final[dict[int | None, str]] = {SEIZE: "Seizure", REDEEM: "Redemption"}


class ReportedPayment(NamedTuple):
    """The payment behind an entry."""

    id: bytes
    """The 32-byte payment id, which is unique per payer account."""
    payer: bytes
    """The payer's ledger account."""
    payer_bank: int | None
    payee: bytes
    payee_bank: int | None
    asset: str
    amount_minor: int


class ReportDataSource(Protocol):
    """A source of off-ledger data for reports. Each method is called once per page."""

    def messages(
        self, connection: Connection, payments: Collection[ReportedPayment]
    ) -> Mapping[ReportedPayment, tuple[Message, int]]:
        """Return the sent or received message for each payment, and the payment's 1-based index in
        it.

        Payments without a message are omitted.
        """
        ...

    def accounts(
        self, connection: Connection, accounts: Collection[bytes]
    ) -> Mapping[bytes, Account]:
        """Return the IBAN or account number of each of these ledger accounts that has one."""
        ...

    def account(self, connection: Connection, named: Account) -> bytes | None:
        """Return the ledger account with this IBAN or account number, or None if it is unknown."""
        ...


class NoReportData:
    """A `ReportDataSource` with no messages or account numbers, for reports based on the ledger
    alone.
    """

    def messages(
        self, connection: Connection, payments: Collection[ReportedPayment]
    ) -> Mapping[ReportedPayment, tuple[Message, int]]:
        return {}

    def accounts(
        self, connection: Connection, accounts: Collection[bytes]
    ) -> Mapping[bytes, Account]:
        return {}

    def account(self, connection: Connection, named: Account) -> bytes | None:
        return None


def moment_at(time_ms: int, zone: ZoneInfo) -> datetime:
    """Convert a ledger timestamp in milliseconds to a datetime in `zone`."""
    whole = datetime.fromtimestamp(time_ms // 1000, zone)
    return whole.replace(microsecond=time_ms % 1000 * 1000)


@dataclass(frozen=True, slots=True)
class Side:
    """A ledger account and its bank, as identified in messages."""

    account: Account
    participant: int | None
    bank: Agent

    def in_currency(self, code: str) -> Account:
        """Return the account with its currency set to `code`."""
        return replace(self.account, currency=code)


@dataclass(frozen=True, slots=True)
class Booked:
    """An ISO 20022 report entry, with the account and the line of its payment history that the
    entry was built from.
    """

    line: Line
    own: Side
    entry: Entry


def sides_of(
    look: ReadSnapshot, known: ReportDataSource, named: Collection[bytes]
) -> Mapping[bytes, Side]:
    """Return how each ledger account is identified in reports.

    The IBAN or the bank's own account number is preferred, otherwise a short number such as `2-17`
    is used. The 40-digit hex account id is given as the alias.
    """
    table = look.tables.accounts.c
    rows = look.connection.execute(
        select(table.account, table.participant, table.serial).where(table.account.in_(set(named)))
    )
    own = known.accounts(look.connection, named)
    found = {}
    for account, participant, serial in rows:
        number = None if participant is None else short_account_number(participant, serial)
        kept = own.get(account) or Account(None, number or "NOTPROVIDED", None)
        bank = Agent(None, None, None, None, bank_name(look, participant) or None)
        found[account] = Side(replace(kept, alias=account.hex()), participant, bank)
    return found


def entries_of(
    look: ReadSnapshot,
    known: ReportDataSource,
    lines: Sequence[Line],
    zone: ZoneInfo,
    day: date | None = None,
) -> list[Booked]:
    """Convert history lines to entries, in order, skipping lines that change no booked balance.

    `day` is the business date of all the lines, if the caller knows it.
    """
    booked = [(line, minor) for line in lines if (minor := booked_minor(line))]
    dated = assets_with_calendar(look) if booked and day is None else frozenset()
    blocks = {(it.asset.code, it.place.height) for it, _ in booked if it.asset.code in dated}
    dates = {block: business_date(look, *block, zone) for block in blocks}
    found = []
    for each in described(look, known, booked, zone):
        on = day or dates.get((each.line.asset.code, each.line.place.height))
        found.append(
            each if on is None else replace(each, entry=replace(each.entry, business_date=on))
        )
    return found


def described(
    look: ReadSnapshot, known: ReportDataSource, amounts: Sequence[tuple[Line, int]], zone: ZoneInfo
) -> list[Booked]:
    """Return an entry for each line and its signed amount, with the details of its payment."""
    people = {line.account for line, _ in amounts}
    sides = sides_of(look, known, people | {it.other.account for it, _ in amounts if it.other})
    payments = {paid for line, minor in amounts if (paid := _paid(line, minor, sides)) is not None}
    messages = known.messages(look.connection, payments)
    found = []
    for line, minor in amounts:
        details, paid = _from_ledger(line, minor, sides), _paid(line, minor, sides)
        told = None if paid is None else messages.get(paid)
        if told is not None:
            details = _completed(details_of(*told), details)
        at = moment_at(line.time_ms, zone)
        entry = Entry(_reference(line), minor, at, details, note=_note(line))
        found.append(Booked(line, sides[line.account], entry))
    return found


def _reference(line: Line) -> str:
    """Return an entry's reference. The legs of a payment share one ledger position."""
    leg = 0 if line.detail is None else line.detail.leg
    return f"{line.place}-{leg}" if leg else str(line.place)


def _kind(line: Line) -> int | None:
    return None if line.detail is None else line.detail.kind


def _note(line: Line) -> str | None:
    if _kind(line) == INSTRUCTION and line.cause == Cause.POSTED:
        return "Capture of an authorization"
    return _NOTES.get(_kind(line))


def _paid(line: Line, minor: int, sides: Mapping[bytes, Side]) -> ReportedPayment | None:
    """Return the payment behind an entry, or None for an issuance, redemption or seizure."""
    if line.other is None or _kind(line) == SEIZE:
        return None
    own = line.account, sides[line.account].participant
    other = line.other.account, line.other.participant
    payer, payee = (own, other) if minor < 0 else (other, own)
    return ReportedPayment(line.id, *payer, *payee, line.asset.code, abs(minor))


def _from_ledger(line: Line, minor: int, sides: Mapping[bytes, Side]) -> Details:
    own = sides[line.account]
    other = None if line.other is None else sides.get(line.other.account)
    debtor, creditor = (own, other) if minor < 0 else (other, own)
    is_seizure = _kind(line) == SEIZE
    if other is None or is_seizure:
        family = "OTHR"
    elif line.refunds is not None:
        family = "RRTN"
    else:
        family = "BOOK" if own.participant == other.participant else "DMCT"
    reference = line.reference or ""
    is_id = len(reference) <= 35
    # This links the legs of a split, and an authorization with its capture.
    shared = line.id[16:].hex() if _kind(line) == INSTRUCTION else None
    parsed_id = None if is_seizure else parse_uetr_id(line.id)
    uetr = None if parsed_id is None else parsed_id.uetr
    return Details(
        PaymentIds(None, reference if is_id else None, shared, uetr),
        debtor_account=None if debtor is None else debtor.account,
        debtor_agent=None if debtor is None else debtor.bank,
        creditor_account=None if creditor is None else creditor.account,
        creditor_agent=None if creditor is None else creditor.bank,
        remittance=None if is_id else Remittance((reference,), (), ()),
        family=family,
    )


def _completed(told: Details, ledger: Details) -> Details:
    """Fill in missing accounts and banks in a message's payment details, using data from the
    ledger.
    """
    names = ("debtor_account", "debtor_agent", "creditor_account", "creditor_agent")
    return replace(told, **{name: getattr(told, name) or getattr(ledger, name) for name in names})
