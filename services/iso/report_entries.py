"""Lines of an account's history as entries of a report, with what their messages say as far as the bank has them.

    class Hub: …                       # keeps messages, and implements `Known`

Where nobody has a message, the ledger's own data must do: accounts, banks, a UETR if the id was made from one, and the payer's reference.
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from typing import NamedTuple, Protocol
from zoneinfo import ZoneInfo

from sqlalchemy import Connection, select

from tallystick.network.iso20022.camt_writer import Entry
from tallystick.network.iso20022.entry_details import Details, details_of
from tallystick.network.iso20022.messages import Message
from tallystick.network.iso20022.values import Account, Agent, PaymentIds, Remittance
from tallystick.network.proofs.payment_details import uetr_of
from tallystick.services.books.queries.name_lookup import bank_name
from tallystick.services.books.read_snapshot import Look
from tallystick.services.books.view_models import Line
from tallystick.services.iso.account_ids import number_of
from tallystick.services.iso.booked_balances import booked_minor


class Paid(NamedTuple):
    """A payment that has settled."""

    id: bytes
    """32 bytes, which an account uses once."""
    payer: bytes
    """Its account."""
    payer_bank: int | None
    payee: bytes
    payee_bank: int | None
    asset: str
    amount_minor: int


class Known(Protocol):
    """What a bank's own store knows beside the ledger. Each is asked once for a whole page."""

    def messages(
        self, connection: Connection, payments: Collection[Paid]
    ) -> Mapping[Paid, tuple[Message, int]]:
        """The message that ordered each of these payments, sent or received, and which of its payments this is, from 1 on. Payments without
        one are left out."""
        ...

    def accounts(
        self, connection: Connection, accounts: Collection[bytes]
    ) -> Mapping[bytes, Account]:
        """The IBAN or number of each of these ledger accounts, as far as there is one."""
        ...

    def account(self, connection: Connection, named: Account) -> bytes | None:
        """The ledger account that has this IBAN or number; None if the store knows none."""
        ...


class Nothing:
    """A store that holds no messages and no numbers."""

    def messages(
        self, connection: Connection, payments: Collection[Paid]
    ) -> Mapping[Paid, tuple[Message, int]]:
        return {}

    def accounts(
        self, connection: Connection, accounts: Collection[bytes]
    ) -> Mapping[bytes, Account]:
        return {}

    def account(self, connection: Connection, named: Account) -> bytes | None:
        return None


def moment_at(time_ms: int, zone: ZoneInfo) -> datetime:
    """A time of the ledger as messages write it."""
    whole = datetime.fromtimestamp(time_ms // 1000, zone)
    return whole.replace(microsecond=time_ms % 1000 * 1000)


@dataclass(frozen=True, slots=True)
class Side:
    """An account on the ledger, as messages name it."""

    account: Account
    participant: int | None
    bank: Agent

    def in_currency(self, code: str) -> Account:
        """The account, where only its money in one currency is meant."""
        return replace(self.account, currency=code)


@dataclass(frozen=True, slots=True)
class Booked:
    """A line of an account's history that moved booked money, and its entry."""

    line: Line
    own: Side
    entry: Entry


def sides_of(look: Look, known: Known, named: Collection[bytes]) -> Mapping[bytes, Side]:
    """How reports call these ledger accounts: by IBAN or the bank's own number; else by the bank's number on the ledger and the account's among
    its accounts, as in `2-17`. The ledger's 40 hex digits are the alias."""
    table = look.tables.accounts.c
    rows = look.connection.execute(
        select(table.account, table.participant, table.serial).where(table.account.in_(set(named)))
    )
    own = known.accounts(look.connection, named)
    found = {}
    for account, participant, serial in rows:
        number = None if participant is None else number_of(participant, serial)
        kept = own.get(account) or Account(None, number or "NOTPROVIDED", None)
        bank = Agent(None, None, None, None, bank_name(look, participant) or None)
        found[account] = Side(replace(kept, alias=account.hex()), participant, bank)
    return found


def entries_of(look: Look, known: Known, lines: Sequence[Line], zone: ZoneInfo) -> list[Booked]:
    """The entries that these lines make, in their order. Whatever moved no booked money makes none."""
    booked = [(line, minor) for line in lines if (minor := booked_minor(line))]
    people = {line.account for line, _ in booked}
    sides = sides_of(look, known, people | {line.other.account for line, _ in booked if line.other})
    payments = {paid for line, minor in booked if (paid := _paid(line, minor, sides)) is not None}
    messages = known.messages(look.connection, payments)
    found = []
    for line, minor in booked:
        details, paid = _from_ledger(line, minor, sides), _paid(line, minor, sides)
        told = None if paid is None else messages.get(paid)
        if told is not None:
            details = _completed(details_of(*told), details)
        entry = Entry(str(line.place), minor, moment_at(line.time_ms, zone), details)
        found.append(Booked(line, sides[line.account], entry))
    return found


def _paid(line: Line, minor: int, sides: Mapping[bytes, Side]) -> Paid | None:
    """The payment behind an entry; None for new money, which nobody paid."""
    if line.other is None:
        return None
    own = line.account, sides[line.account].participant
    other = line.other.account, line.other.participant
    payer, payee = (own, other) if minor < 0 else (other, own)
    return Paid(line.id, *payer, *payee, line.asset.code, abs(minor))


def _from_ledger(line: Line, minor: int, sides: Mapping[bytes, Side]) -> Details:
    own = sides[line.account]
    other = None if line.other is None else sides.get(line.other.account)
    debtor, creditor = (own, other) if minor < 0 else (other, own)
    if other is None:
        family = "OTHR"
    elif line.refunds is not None:
        family = "RRTN"
    else:
        family = "BOOK" if own.participant == other.participant else "DMCT"
    reference = line.reference or ""
    is_id = len(reference) <= 35
    return Details(
        PaymentIds(None, reference if is_id else None, None, uetr_of(line.id)),
        debtor_account=None if debtor is None else debtor.account,
        debtor_agent=None if debtor is None else debtor.bank,
        creditor_account=None if creditor is None else creditor.account,
        creditor_agent=None if creditor is None else creditor.bank,
        remittance=None if is_id else Remittance((reference,), (), ()),
        family=family,
    )


def _completed(told: Details, ledger: Details) -> Details:
    """What a message says, with the ledger's accounts and banks where it names none."""
    names = ("debtor_account", "debtor_agent", "creditor_account", "creditor_agent")
    return replace(told, **{name: getattr(told, name) or getattr(ledger, name) for name in names})
