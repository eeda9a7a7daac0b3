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

from sqlalchemy import Connection

from tallystick.network.iso20022.camt_writer import Entry
from tallystick.network.iso20022.entry_details import Details, extract_details
from tallystick.network.iso20022.messages import Message
from tallystick.network.iso20022.values import Account, Agent, PaymentIds, Reason, Remittance
from tallystick.network.proofs.receipts import Cause
from tallystick.network.proofs.uetr_ids import parse_uetr_id
from tallystick.services.database.blocks.decoded_transactions import (
    INSTRUCTION,
    REDEEM,
    SEIZE,
)
from tallystick.services.database.queries.business_dates import (
    find_assets_with_calendar,
    get_business_date,
)
from tallystick.services.database.queries.name_lookup import bank_name, lookup_account_bank
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.view_models import Line
from tallystick.services.iso.reports.account_ids import short_account_number
from tallystick.services.iso.reports.blocked_funds import find_seized_payment
from tallystick.services.iso.reports.booked_balances import booked_balance_change_minor
from tallystick.services.iso.reports.withdrawal_refunds import find_refunded_withdrawal
from tallystick.services.sql.statements import read_rows

_NOTES: Final[dict[int | None, str]] = {SEIZE: "Seizure", REDEEM: "Redemption"}
_SIDE_FIELDS: Final = "debtor_account", "debtor_agent", "creditor_account", "creditor_agent"
_NO_DETAILS: Final = Details()
UNAPPLIED_NOTE: Final = "Unapplied funds. Credit no customer until the payment message arrives."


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

    def withheld(
        self, connection: Connection, payments: Collection[ReportedPayment]
    ) -> Mapping[ReportedPayment, bool]:
        """Return the incoming payments whose messages the payment hub may not have yet, each with
        whether its delivery is imminent.
        """
        ...

    def find_unapplied(
        self, snapshot: ReadSnapshot, positions: Collection[int]
    ) -> Mapping[int, bool]:
        """Like `withheld`, for the credits at these ledger positions that lack their message."""
        ...

    def accounts(
        self, connection: Connection, accounts: Collection[bytes]
    ) -> Mapping[bytes, Account]:
        """Return the IBAN or account number of each of these ledger accounts that has one."""
        ...

    def account(self, connection: Connection, account: Account) -> bytes | None:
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

    def withheld(
        self, connection: Connection, payments: Collection[ReportedPayment]
    ) -> Mapping[ReportedPayment, bool]:
        return {}

    def find_unapplied(
        self, snapshot: ReadSnapshot, positions: Collection[int]
    ) -> Mapping[int, bool]:
        return {}

    def accounts(
        self, connection: Connection, accounts: Collection[bytes]
    ) -> Mapping[bytes, Account]:
        return {}

    def account(self, connection: Connection, account: Account) -> bytes | None:
        return None


def ledger_time_to_datetime(time_ms: int, zone: ZoneInfo) -> datetime:
    """Convert a ledger timestamp in milliseconds to a datetime in `zone`."""
    seconds = datetime.fromtimestamp(time_ms // 1000, zone)
    return seconds.replace(microsecond=time_ms % 1000 * 1000)


@dataclass(frozen=True, slots=True)
class AccountSide:
    """A ledger account and its bank, as identified in messages."""

    account: Account
    participant: int | None
    bank: Agent

    def account_with_currency(self, code: str) -> Account:
        """Return the account with its currency set to `code`."""
        return replace(self.account, currency=code)


@dataclass(frozen=True, slots=True)
class BookedEntry:
    """An ISO 20022 report entry, with the account and the line of its payment history that the
    entry was built from.
    """

    line: Line
    own: AccountSide
    entry: Entry
    awaits_details: bool = False
    """Whether its message is withheld, but will probably be delivered in a moment."""


def read_report_account_details(
    snapshot: ReadSnapshot, data_source: ReportDataSource, account_ids: Collection[bytes]
) -> Mapping[bytes, AccountSide]:
    """Return how each ledger account is identified in reports.

    The IBAN or the bank's own account number is preferred, otherwise a short number such as `2-17`
    is used. The 40-digit hex account id is given as the alias.
    """
    columns = "account", "participant", "serial"
    rows = read_rows(snapshot.connection, snapshot.tables.accounts, columns, set(account_ids))
    account_numbers = data_source.accounts(snapshot.connection, account_ids)
    sides = {}
    for account, participant, serial in rows:
        number = None if participant is None else short_account_number(participant, serial)
        identifier = account_numbers.get(account) or Account(None, number or "NOTPROVIDED", None)
        bank = Agent(None, None, None, None, bank_name(snapshot, participant) or None)
        sides[account] = AccountSide(replace(identifier, alias=account.hex()), participant, bank)
    return sides


def build_booked_entries(
    snapshot: ReadSnapshot,
    data_source: ReportDataSource,
    lines: Sequence[Line],
    zone: ZoneInfo,
    day: date | None = None,
    has_details: bool = True,
) -> list[BookedEntry]:
    """Convert history lines to entries, in order, skipping lines that change no booked balance.

    `day` is the business date of all the lines, if the caller knows it. Without `has_details`, the
    entries do not describe their payments, so no message is decrypted.
    """
    booked = [
        (line, amount_minor)
        for line in lines
        if (amount_minor := booked_balance_change_minor(line))
    ]
    calendar_assets = find_assets_with_calendar(snapshot) if booked and day is None else frozenset()
    blocks = {
        (history_line.asset.code, history_line.place.height)
        for history_line, _ in booked
        if history_line.asset.code in calendar_assets
    }
    dates = {block: get_business_date(snapshot, *block, zone) for block in blocks}
    entries = []
    for item in build_entries(snapshot, data_source, booked, zone, has_details):
        entry_date = day or dates.get((item.line.asset.code, item.line.place.height))
        if entry_date is None:
            entries.append(item)
        else:
            entries.append(replace(item, entry=replace(item.entry, business_date=entry_date)))
    return entries


def build_entries(
    snapshot: ReadSnapshot,
    data_source: ReportDataSource,
    amounts: Sequence[tuple[Line, int]],
    zone: ZoneInfo,
    has_details: bool = True,
) -> list[BookedEntry]:
    """Return an entry for each line and its signed amount, with the details of its payment."""
    account_ids = {line.account for line, _ in amounts}
    counterparty_ids = {line.other.account for line, _ in amounts if line.other}
    sides = read_report_account_details(snapshot, data_source, account_ids | counterparty_ids)
    line_payments = [_to_reported_payment(*amount, sides) for amount in amounts]
    payments = set(filter(None, line_payments))
    withheld = dict(data_source.withheld(snapshot.connection, payments))
    shown = payments - withheld.keys() if has_details else set()
    messages = data_source.messages(snapshot.connection, shown)
    unexplained = {
        payment: line.place.position
        for (line, amount_minor), payment in zip(amounts, line_payments, strict=True)
        if payment and amount_minor > 0 and not (line.request and payment in messages)
    }
    unapplied = data_source.find_unapplied(snapshot, [*unexplained.values()] if has_details else [])
    withheld |= {payment: unapplied[at] for payment, at in unexplained.items() if at in unapplied}
    entries = []
    for (line, amount_minor), payment in zip(amounts, line_payments, strict=True):
        stored_message = None if payment is None or payment in withheld else messages.get(payment)
        details = None if stored_message is None else extract_details(*stored_message)
        if details is None:
            details = (
                _build_ledger_details(line, amount_minor, sides) if has_details else _NO_DETAILS
            )
        elif not (details.ids.uetr and all(getattr(details, name) for name in _SIDE_FIELDS)):
            from_ledger = _build_ledger_details(line, amount_minor, sides)
            details = _fill_missing_details(details, from_ledger)
        if has_details and _get_transaction_kind(line) == SEIZE:
            details = _add_seized_references(snapshot, data_source, line, details)
        elif has_details and line.other is None:
            details = _add_withdrawal_references(snapshot, data_source, line, details)
        note = _get_entry_note(line)
        if payment in withheld:  # The hub must not find a customer to credit.
            details = replace(details, creditor_account=None, family="OTHR")
            note = UNAPPLIED_NOTE
        booked_at = ledger_time_to_datetime(line.time_ms, zone)
        entry = Entry(_format_entry_reference(line), amount_minor, booked_at, details, note=note)
        awaits_details = payment is not None and withheld.get(payment, False)
        entries.append(BookedEntry(line, sides[line.account], entry, awaits_details))
    return entries


def _add_seized_references(
    snapshot: ReadSnapshot, data_source: ReportDataSource, line: Line, details: Details
) -> Details:
    """Give a seizure the ids of its payment, but not the parties, whom the hub must not credit."""
    seized = find_seized_payment(snapshot, line.place.position)
    if seized is None or seized.bank != lookup_account_bank(snapshot, line.account):
        return details
    payer = seized.payer, lookup_account_bank(snapshot, seized.payer)
    # An outgoing payment's message is found without its payee.
    payment = ReportedPayment(
        seized.payment, *payer, seized.account, seized.bank, seized.asset, seized.amount_minor
    )
    return _add_references(snapshot, data_source, payment, details)


def _add_withdrawal_references(
    snapshot: ReadSnapshot, data_source: ReportDataSource, line: Line, details: Details
) -> Details:
    """Describe an issuance that gives a withdrawal back as the return of that withdrawal."""
    if (withdrawal := find_refunded_withdrawal(snapshot, line)) is None:
        return details
    payer, payee = (
        (withdrawal.payer, withdrawal.payer_bank),
        (withdrawal.payee, withdrawal.payee_bank),
    )
    payment = ReportedPayment(
        withdrawal.id, *payer, *payee, withdrawal.asset, withdrawal.amount_minor
    )
    text = f"The withdrawal at {withdrawal.place} was not paid out, or its payout was reversed."
    details = replace(details, return_reason=Reason("NARR", (text,)), family="RRTN")
    return _add_references(snapshot, data_source, payment, details)


def _add_references(
    snapshot: ReadSnapshot,
    data_source: ReportDataSource,
    payment: ReportedPayment,
    details: Details,
) -> Details:
    """Add an earlier payment's ids. Without its message, the ledger still has its UETR."""
    stored = data_source.messages(snapshot.connection, [payment]).get(payment)
    original = Details() if stored is None else extract_details(*stored)
    parsed_id = parse_uetr_id(payment.id)
    ids = replace(original.ids, uetr=parsed_id.uetr if parsed_id else None)
    return replace(details, ids=ids, message_id=original.message_id, batch_id=original.batch_id)


def _format_entry_reference(line: Line) -> str:
    """Return an entry's reference. The legs of a payment share one ledger position."""
    leg = 0 if line.detail is None else line.detail.leg
    return f"{line.place}-{leg}" if leg else str(line.place)


def _get_transaction_kind(line: Line) -> int | None:
    return None if line.detail is None else line.detail.kind


def _get_entry_note(line: Line) -> str | None:
    if _get_transaction_kind(line) == INSTRUCTION and line.cause == Cause.POSTED:
        return "Capture of an authorization"
    return _NOTES.get(_get_transaction_kind(line))


def _to_reported_payment(
    line: Line, amount_minor: int, sides: Mapping[bytes, AccountSide]
) -> ReportedPayment | None:
    """Return the payment behind an entry, or None for an issuance, redemption or seizure."""
    if line.other is None or _get_transaction_kind(line) == SEIZE:
        return None
    own = line.account, sides[line.account].participant
    other = line.other.account, line.other.participant
    payer, payee = (own, other) if amount_minor < 0 else (other, own)
    return ReportedPayment(line.id, *payer, *payee, line.asset.code, abs(amount_minor))


def _build_ledger_details(
    line: Line, amount_minor: int, sides: Mapping[bytes, AccountSide]
) -> Details:
    own_side = sides[line.account]
    other_side = None if line.other is None else sides.get(line.other.account)
    debtor, creditor = (own_side, other_side) if amount_minor < 0 else (other_side, own_side)
    is_seizure = _get_transaction_kind(line) == SEIZE
    if other_side is None or is_seizure:
        family = "OTHR"
    elif line.refunds is not None:
        family = "RRTN"
    else:
        family = "BOOK" if own_side.participant == other_side.participant else "DMCT"
    reference = line.reference or ""
    fits_id_field = len(reference) <= 35
    # This links the legs of a split, and an authorization with its capture.
    shared_id = line.id[16:].hex() if _get_transaction_kind(line) == INSTRUCTION else None
    parsed_id = None if is_seizure else parse_uetr_id(line.id)
    uetr = None if parsed_id is None else parsed_id.uetr
    return Details(
        PaymentIds(None, reference if fits_id_field else None, shared_id, uetr),
        debtor_account=None if debtor is None else debtor.account,
        debtor_agent=None if debtor is None else debtor.bank,
        creditor_account=None if creditor is None else creditor.account,
        creditor_agent=None if creditor is None else creditor.bank,
        remittance=None if fits_id_field else Remittance((reference,), (), ()),
        family=family,
    )


def _fill_missing_details(from_message: Details, from_ledger: Details) -> Details:
    """Fill in the accounts, banks and derived UETR that a message lacks, from the ledger."""
    if not from_message.ids.uetr:
        ids = replace(from_message.ids, uetr=from_ledger.ids.uetr)
        from_message = replace(from_message, ids=ids)
    return replace(
        from_message,
        **{
            name: getattr(from_message, name) or getattr(from_ledger, name) for name in _SIDE_FIELDS
        },
    )
