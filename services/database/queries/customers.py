"""Identifies a bank's customers, and lists their payments.

A customer has ledger accounts, or accounts at the bank's payment hub, or both. The hub's payments
pass through an account that many customers share, so only `customer_payments` says whose they are.
A customer's key is one of their ledger accounts, or the vault's id for their customer number or for
one of their hub accounts.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from heapq import merge
from typing import Any, Final, NamedTuple

from sqlalchemy import ColumnElement, Select, bindparam, func, or_, select, true, tuple_

from tallystick.common.time_units import DAY_MS
from tallystick.network.proofs.receipts import INTERIM_STATUSES, Cause, Status
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.database.cursor import last_block_position
from tallystick.services.database.queries.bank_accounts import list_pooled_accounts
from tallystick.services.database.queries.index_ranges import (
    entry_join_condition,
    list_assets_with_entries,
    payer_entry_condition,
)
from tallystick.services.database.queries.name_lookup import (
    load_parties_by_account,
    lookup_account_number,
)
from tallystick.services.database.queries.periods import (
    find_first_position_from,
    find_height_at,
    height_expression,
)
from tallystick.services.database.queries.row_mapping import fetch_hold_outcomes
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.store.customer_payments import (
    load_customer_payments,
)
from tallystick.services.database.tables.customers import CUSTOMER_PAYMENTS
from tallystick.services.database.tables.ledger import NO_ASSET, id_suffix
from tallystick.services.personal_data.holdings import (
    END_MS,
    Holding,
    read_account_holdings,
    read_customer_holdings,
)
from tallystick.services.personal_data.identifiers import ACCOUNT, NAME, ledger_account_identifier
from tallystick.services.personal_data.name_index import read_identifiers
from tallystick.services.personal_data.payee_directory import Entry, fetch_entries, find_entries
from tallystick.services.personal_data.payee_entry import Payee
from tallystick.services.personal_data.person_keys import ID_BYTES

PENDING_MS_MAX: Final = 14 * DAY_MS
"""The longest that a gateway's payment can wait for an approval, and then on the ledger."""
BATCH_SIZES: Final = 200, 500
"""The number of rows in the first read of an index range, and in each later one."""
_FIRST_PAYMENT_MS: Final = select(func.min(CUSTOMER_PAYMENTS.c.time_ms)).where(
    CUSTOMER_PAYMENTS.c.person == bindparam("person")
)


class BankCustomer(NamedTuple):
    """Everything under which a bank's records know one customer."""

    bank: int
    accounts: tuple[bytes, ...]
    people: tuple[bytes, ...] = ()
    """The vault's ids for the customer's hub accounts, and then for their ledger accounts."""
    entries: tuple[Payee, ...] = ()
    """The customer's entries in the payee directory."""
    id: bytes | None = None
    """The id of the customer number, which also starts `people`. Without one, the bank knows only
    the accounts, and not who is behind them.
    """
    holdings: tuple[Holding, ...] = ()
    """The customer's holdings, or without an `id`, those that the bank states for the account."""

    def list_periods(self, key: bytes) -> list[tuple[int, int]]:
        """Return when one of `people` or `accounts` was the customer's."""
        rows = self.holdings if self.id else ()
        periods = [row.period_ms for row in rows if row.account == key and row.is_stated]
        return periods or [(0, END_MS)]

    def has_held(self, key: bytes | None, time_ms: int) -> bool:
        """Return whether an id or a ledger account was the customer's at a time."""
        if key is None or key not in self.people + self.accounts:
            return False
        return any(first <= time_ms <= last for first, last in self.list_periods(key))


class CustomerEntry(NamedTuple):
    """The customer's side of a payment's latest outcome. Accounts and assets are numbers."""

    time_ms: int
    """When the gateway accepted a payment of the hub, and otherwise the block time."""
    position: int
    leg: int
    id: bytes
    asset: int
    amount_minor: int
    status: int
    reason: int
    is_incoming: bool
    other: int | None
    counterparty: bytes | None
    """The party that the message names behind `other`. If it is erased, the payment's id."""
    is_internal: bool = False
    """Whether `other` is the customer's own account."""

    @property
    def is_held_for_review(self) -> bool:
        """Whether the payment waits for a reviewer, and not for a capture or a counterparty."""
        awaited = RejectReason.AWAITING_CAPTURE.number, RejectReason.AWAITING_COUNTERPARTY.number
        return self.status == Status.HELD and self.reason not in awaited


def list_customer_accounts(snapshot: ReadSnapshot, account: bytes) -> tuple[bytes, ...]:
    """Return the given account and its customer's other accounts at the same bank."""
    links = snapshot.tables.controls.customers.c
    link_rows = snapshot.connection.execute(
        select(links.bank, links.customer).filter_by(account=account)
    )
    if (link := link_rows.first()) is None:
        return (account,)
    linked_accounts = select(links.account).filter_by(bank=link.bank, customer=link.customer)
    other_accounts = linked_accounts.where(links.account != account).order_by(
        links.position, links.account
    )
    return account, *snapshot.connection.scalars(other_accounts)


def load_customer(snapshot: ReadSnapshot, bank: int, key: bytes) -> BankCustomer:
    """Return the customer with this key. Only the bank's own directory and links join accounts.

    An account stands for its holder only if nobody else has held it.
    """
    return load_customers(snapshot, bank, [key])[key]


def load_customers(
    snapshot: ReadSnapshot, bank: int, keys: Iterable[bytes]
) -> dict[bytes, BankCustomer]:
    """Do `load_customer` for many keys, reading their rows together."""
    holders: dict[bytes, list[Holding]] = {key: [] for key in keys}
    for row in read_account_holdings(snapshot.connection, holders):
        if row.bank == bank and row.is_stated:
            holders[row.account].append(row)
    ids = {
        key: rows[0].customer if _has_one_holder(snapshot, key, rows) else key
        for key, rows in holders.items()
    }
    numbered = _load_holders(snapshot, bank, set(ids.values()))
    unnumbered = _load_accounts(snapshot, bank, [key for key in ids if ids[key] not in numbered])
    return {
        key: numbered.get(ids[key]) or unnumbered[key]._replace(holdings=tuple(rows))
        for key, rows in holders.items()
    }


def _has_one_holder(snapshot: ReadSnapshot, key: bytes, rows: Sequence[Holding]) -> bool:
    if len({row.customer for row in rows}) != 1 or not any(row.is_current for row in rows):
        return False
    first_ms = snapshot.connection.scalar(_FIRST_PAYMENT_MS, {"person": key})
    return first_ms is None or any(row.covers(first_ms) for row in rows)


def _load_holders(
    snapshot: ReadSnapshot, bank: int, ids: Iterable[bytes]
) -> dict[bytes, BankCustomer]:
    """Return the customers among these ids that have a customer number."""
    holdings = defaultdict[bytes, list[Holding]](list)
    for row in read_customer_holdings(snapshot.connection, ids):
        if row.bank == bank:
            holdings[row.customer].append(row)
    if not (holdings and snapshot.vault):
        return {}
    entry_ids = {row.entry for rows in holdings.values() for row in rows}
    entries = fetch_entries(snapshot.connection, snapshot.vault, list(entry_ids))
    entry_by_id = {entry.id: entry for entry in entries}
    pooled = list_pooled_accounts(snapshot, bank)
    return {
        id_: _load_holder(snapshot, rows, entry_by_id, pooled) for id_, rows in holdings.items()
    }


def _load_holder(
    snapshot: ReadSnapshot,
    rows: Sequence[Holding],
    entry_by_id: Mapping[bytes, Entry],
    pooled: set[bytes],
) -> BankCustomer:
    """Return the customer who has these holdings. Their current entries come first."""
    bank, customer_id = rows[0].bank, rows[0].customer
    keys = sorted({row.account for row in rows if row.is_stated})
    people = [key for key in keys if len(key) == ID_BYTES]
    accounts = set(keys).difference(people)
    for account in accounts & {row.account for row in rows if row.is_current}:
        accounts.update(list_customer_accounts(snapshot, account))
    accounts -= pooled
    entries = [entry_by_id[id_] for id_ in entry_by_id.keys() & {row.entry for row in rows}]
    entries.sort(key=lambda entry: (entry.ended_ms is None, entry.id), reverse=True)
    payees = tuple(entry.payee for entry in entries)
    return BankCustomer(
        bank, tuple(sorted(accounts)), (customer_id, *people), payees, customer_id, tuple(rows)
    )


def _load_accounts(
    snapshot: ReadSnapshot, bank: int, keys: Sequence[bytes]
) -> dict[bytes, BankCustomer]:
    """Return what the bank knows of accounts that stand for no customer number."""
    people = {key for key in keys if len(key) == ID_BYTES}
    own_marks = read_identifiers(snapshot.vault, people) if snapshot.vault else {}
    marks = {key: sorted(own_marks.get(key, ())) for key in keys}
    hub_marks = {
        key: [mark for mark in marks[key] if not mark.startswith((NAME, ACCOUNT))] for key in keys
    }
    payees = _find_payees(snapshot, bank, hub_marks)
    candidates = {
        key: [payee.account for payee in payees[key]] if key in people else [key] for key in keys
    }
    accounts = _select_own_accounts(snapshot, bank, candidates)
    ledger_marks = {key: list(map(ledger_account_identifier, accounts[key])) for key in keys}
    for key, ledger_payees in _find_payees(snapshot, bank, ledger_marks).items():
        payees[key] = list(dict.fromkeys(payees[key] + ledger_payees))
        listed_marks = [mark for payee in payees[key] for mark in payee.unique_identifiers]
        marks[key] = listed_marks + marks[key] + ledger_marks[key]
    all_marks = set[str]().union(*marks.values())
    ids = snapshot.vault.find_ids_by_mark(all_marks) if snapshot.vault and all_marks else {}
    customers = {}
    for key in keys:
        own_ids = dict.fromkeys(ids[mark] for mark in marks[key] if mark in ids)
        customers[key] = BankCustomer(bank, accounts[key], tuple(own_ids), tuple(payees[key]))
    return customers


def _find_payees(
    snapshot: ReadSnapshot, bank: int, marks: Mapping[bytes, Sequence[str]]
) -> dict[bytes, list[Payee]]:
    """Return the current entries for each key's identifiers, the newest one's identifier first."""
    vault, all_marks = snapshot.vault, set[str]().union(*marks.values())
    matches = find_entries(snapshot.connection, vault, bank, all_marks) if vault else {}
    payees = {}
    for key, own_marks in marks.items():
        groups = [matches[mark] for mark in own_marks if mark in matches]
        groups.sort(key=lambda entries: entries[0].id, reverse=True)
        payees[key] = [entry.payee for entries in groups for entry in entries]
    return payees


def _select_own_accounts(
    snapshot: ReadSnapshot, bank: int, candidates: Mapping[bytes, Sequence[bytes]]
) -> dict[bytes, tuple[bytes, ...]]:
    """Return each key's last candidate that is a customer's account, with its linked accounts."""
    owners = load_parties_by_account(snapshot, set[bytes]().union(*candidates.values()))
    pooled = list_pooled_accounts(snapshot, bank) if owners else set()
    own = {account for account, owner in owners.items() if owner.participant == bank} - pooled
    accounts: dict[bytes, tuple[bytes, ...]] = dict.fromkeys(candidates, ())
    for key, group in candidates.items():
        if matches := [account for account in group if account in own]:
            accounts[key] = tuple(sorted({*list_customer_accounts(snapshot, matches[-1])} - pooled))
    return accounts


def iter_customer_entries(
    snapshot: ReadSnapshot,
    customer: BankCustomer,
    period_ms: tuple[int, int] = (0, END_MS),
    *,
    only_outgoing: bool = False,
    hub_period_ms: tuple[int, int] | None = None,
) -> Iterator[CustomerEntry]:
    """Yield a customer's payments whose `time_ms` is in a period (inclusive), newest first.

    Rows are read as they are consumed, so the caller bounds the cost. `hub_period_ms` is another
    period for the hub's payments.
    """
    first_ms, last_ms = hub_period_ms or period_ms
    columns = CUSTOMER_PAYMENTS.c

    def is_held(key: bytes) -> ColumnElement[bool]:
        periods = (columns.time_ms.between(*period) for period in customer.list_periods(key))
        return or_(*periods) if customer.id else true()

    ranges = [(columns.person == person) & is_held(person) for person in customer.people]
    ranges += [
        (columns.account == account) & columns.person.not_in(customer.people) & is_held(account)
        for account in customer.accounts
    ]
    query = select(*columns["id", "payer", "sender", "amount_minor", "time_ms", "counterparty"])
    query = query.where(columns.bank == customer.bank, columns.time_ms >= first_ms)
    if only_outgoing:
        query = query.where(columns.sender.is_(None))
    own = [lookup_account_number(snapshot, account) for account in customer.accounts]
    sources = [
        _iter_hub_entries(snapshot, customer.bank, query.where(condition), last_ms, own)
        for condition in ranges
    ]
    if own:
        entries = snapshot.tables.entries.c
        last = min(
            last_block_position(find_height_at(snapshot, period_ms[1])), snapshot.last_position
        )
        scope = entries.position >= find_first_position_from(snapshot, period_ms[0])
        scope = scope & payer_entry_condition(snapshot) if only_outgoing else scope
        for key, account in zip(customer.accounts, own, strict=True):
            for asset in sorted({*list_assets_with_entries(snapshot, account)} - {NO_ASSET}):
                condition = scope & (entries.account == account) & (entries.asset == asset)
                rows = _iter_ledger_entries(snapshot, customer.bank, condition, last, own)
                sources.append(_select_held(customer, key, rows))
    return merge(*sources, key=lambda entry: -entry.time_ms)


def _select_held(
    customer: BankCustomer, account: bytes, entries: Iterator[CustomerEntry]
) -> Iterator[CustomerEntry]:
    return (entry for entry in entries if customer.has_held(account, entry.time_ms))


def _iter_batches(
    snapshot: ReadSnapshot, query: Select[*tuple[Any, ...]], order: tuple[str, str], last: int
) -> Iterator[list[Any]]:
    """Yield a query's rows in descending order of two columns, the first being at most `last`."""
    major, minor = (query.selected_columns[name] for name in order)

    def read_batch(remaining: ColumnElement[bool], size: int) -> list[Any]:
        # The index may lack the second column. Without a lower bound, PostgreSQL would then sort
        # all remaining rows for each batch.
        rest = query.where(remaining).order_by(major.desc())
        lowest = rest.with_only_columns(major).correlate(None).offset(size - 1).limit(1)
        batch = rest.where(major >= func.coalesce(lowest.scalar_subquery(), 0))
        return list(snapshot.connection.execute(batch.order_by(minor.desc()).limit(size)))

    remaining, size = major <= last, BATCH_SIZES[0]
    while rows := read_batch(remaining, size):
        yield rows
        if len(rows) < size:
            return
        cursor = tuple(getattr(rows[-1], name) for name in order)
        remaining, size = (major <= cursor[0]) & (tuple_(major, minor) < cursor), BATCH_SIZES[1]


def _select_outcomes(snapshot: ReadSnapshot) -> Select[*tuple[Any, ...]]:
    """Select the fields of `CustomerEntry` from `leg` to `reason`, and both accounts."""
    payments, accounts = snapshot.tables.payments.c, snapshot.tables.accounts.c
    return select(
        *payments["leg", "id", "asset", "amount_minor", "status", "reason", "payer", "payee"],
        select(accounts.account).where(accounts.number == payments.payer).label("payer_id"),
    ).where(payments.amount_minor.is_not(None))


def _iter_hub_entries(
    snapshot: ReadSnapshot,
    bank: int,
    query: Select[*tuple[Any, ...]],
    last_ms: int,
    own: Collection[int],
) -> Iterator[CustomerEntry]:
    """Yield the gateway's payments that have an outcome, except those of the `own` accounts."""
    payments, accounts = snapshot.tables.payments.c, snapshot.tables.accounts.c
    payee_bank = select(accounts.participant).where(accounts.number == payments.payee)
    outcome_query = _select_outcomes(snapshot).add_columns(
        payments.position, payments.cause, payee_bank.label("payee_bank")
    )
    for rows in _iter_batches(snapshot, query, ("time_ms", "id"), last_ms):
        has_id = payments.id_end.in_([id_suffix(row.id) for row in rows])
        candidates = snapshot.connection.execute(outcome_query.where(has_id))
        outcomes = {
            (outcome.id, outcome.payer_id): outcome
            for outcome in sorted(candidates, key=_rank_outcome)
            if outcome.position <= snapshot.last_position
        }
        for payment_id, payer, sender, amount_minor, time_ms, counterparty in rows:
            if (outcome := outcomes.get((payment_id, payer))) is None:
                continue
            account, other = outcome.payer, outcome.payee
            if is_incoming := sender is not None:
                account, other = other, account
                terms = outcome.status, outcome.payee_bank, outcome.amount_minor
                if terms != (Status.SETTLED, bank, amount_minor):
                    continue
            if account not in own:
                side = is_incoming, other, counterparty or payment_id, other in own
                yield CustomerEntry._make((time_ms, outcome.position, *outcome[:6], *side))


def _rank_outcome(row: Any) -> tuple[bool, bool, bool, int]:
    """Sort the outcomes of one id so that the payment's own is last, and not a duplicate's."""
    has_ended = row.cause != Cause.TRANSACTION
    return row.status == Status.SETTLED, has_ended, row.status in INTERIM_STATUSES, row.position


def _iter_ledger_entries(
    snapshot: ReadSnapshot,
    bank: int,
    condition: ColumnElement[bool],
    last: int,
    own: Collection[int],
) -> Iterator[CustomerEntry]:
    """Yield a range of `entries`. A payment between the `own` accounts appears only as outgoing."""
    tables = snapshot.tables
    entries, blocks = tables.entries.c, tables.blocks.c
    time_ms = select(blocks.time_ms).where(blocks.height == height_expression(entries.position))
    query = (
        _select_outcomes(snapshot)
        .add_columns(*entries["position", "side", "other"], time_ms.label("time_ms"))
        .join_from(tables.entries, tables.payments, entry_join_condition(snapshot))
    )
    for rows in _iter_batches(snapshot, query.where(condition), ("position", "side"), last):
        holds = fetch_hold_outcomes(snapshot, rows)
        messages = load_customer_payments(snapshot.connection, {row.id for row in rows})
        for row in rows:
            is_incoming, hold, party = bool(row.side % 2), holds.get(row.position), None
            if (hold and hold.ended) or (is_incoming and row.other in own):
                continue
            if (message := messages.get((row.id, row.payer_id))) and message.bank == bank:
                is_from_own_hub = is_incoming and message.sender is None
                party = (message.person if is_from_own_hub else message.counterparty) or row.id
            side = is_incoming, row.other, party, row.other in own
            yield CustomerEntry._make((row.time_ms or 0, row.position, *row[:6], *side))
