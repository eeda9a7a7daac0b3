"""Records which of a bank's customers hold each account, as its payee directory states.

A holding has two periods. Pages and exports use the dates that the bank has stated. Controls use
the time during which the directory listed it, which no import can backdate.

Rows hold random ids, so lookups decrypt nothing and do not depend on the search secret.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable
from datetime import UTC, datetime
from typing import Final, NamedTuple

from sqlalchemy import Column, Connection, Index, LargeBinary, Table, inspect, select

from tallystick.common.time_units import DAY_MS
from tallystick.services.personal_data.person_keys import KEY_LIST
from tallystick.services.personal_data.tables import NUMBER, STORE
from tallystick.services.sql.batches import batched

ACCOUNTS_PER_CUSTOMER_MAX: Final = 200
"""Maximum number of a customer's current accounts. Each of their payments reads them all."""
HOLDERS_PER_ACCOUNT_MAX: Final = 20
"""Maximum number of an account's current holders."""
CARRY_OVER_MS: Final = DAY_MS
"""How long limits and monitoring still follow a withdrawn holding: the period of a daily limit."""
END_MS: Final = 2**62
"""The end of a period that has none."""

HOLDINGS: Final = Table(
    "holdings",
    STORE,
    Column("entry", LargeBinary, primary_key=True),
    Column("account", LargeBinary, primary_key=True),
    Column("bank", NUMBER, nullable=False),
    Column("customer", LargeBinary, nullable=False),
    Column("from_ms", NUMBER),
    Column("until_ms", NUMBER),
    Column("added_ms", NUMBER, nullable=False),
    Column("withdrawn_ms", NUMBER),
    info={"owner": "personal_data"},
)
"""One `Holding` for each key of an entry's account. Rows are deleted only by an erasure."""
Index("holdings_account", HOLDINGS.c.account)
Index("holdings_customer", HOLDINGS.c.customer)

_BY_ACCOUNT: Final = select(HOLDINGS).where(HOLDINGS.c.account.in_(KEY_LIST))
_BY_CUSTOMER: Final = select(HOLDINGS).where(HOLDINGS.c.customer.in_(KEY_LIST))


class Holding(NamedTuple):
    """A directory entry's statement that a customer holds or held an account."""

    entry: bytes
    account: bytes
    """The vault's id of an account identifier, or a ledger account that is not pooled."""
    bank: int
    customer: bytes
    """The vault's id of the customer number."""
    from_ms: int | None
    until_ms: int | None
    """The end of a former holder's last day."""
    added_ms: int
    withdrawn_ms: int | None = None
    """When the entry was replaced or removed."""

    @property
    def is_stated(self) -> bool:
        """Whether the bank still says so."""
        return self.withdrawn_ms is None

    @property
    def is_current(self) -> bool:
        return self.is_stated and self.until_ms is None

    @property
    def period_ms(self) -> tuple[int, int]:
        """The stated period, including both ends."""
        return self.from_ms or 0, self.until_ms or END_MS

    def covers(self, time_ms: int) -> bool:
        """Return whether the bank says that the customer held the account at this time."""
        first_ms, last_ms = self.period_ms
        return self.is_stated and first_ms <= time_ms <= last_ms

    def was_current(self, first_ms: int, last_ms: int = END_MS) -> bool:
        """Return whether the holding was listed in a period, and had not ended before it."""
        is_listed = self.added_ms <= last_ms and first_ms <= (self.withdrawn_ms or END_MS)
        return is_listed and first_ms <= (self.until_ms or END_MS)


class HoldingGraph:
    """The holders of some accounts, their other accounts, and the holders of those."""

    def __init__(
        self, connection: Connection, accounts: Collection[bytes], customers: Collection[bytes] = ()
    ) -> None:
        """Read at most three batches of rows, and only one if the accounts have no holders."""
        holders = {row.customer for row in read_account_holdings(connection, accounts)}
        rows = read_customer_holdings(connection, holders.union(customers))
        self.by_account = defaultdict[bytes, list[Holding]](list)
        self.by_customer = defaultdict[bytes, list[Holding]](list)
        for row in rows:
            self.by_customer[row.customer].append(row)
        for row in read_account_holdings(connection, {row.account for row in rows}):
            self.by_account[row.account].append(row)

    def list_holders(
        self, bank: int, accounts: Iterable[bytes], first_ms: int, last_ms: int = END_MS
    ) -> set[bytes]:
        """Return the customers who were listed with these accounts at any time in a period."""
        return {
            row.customer
            for account in accounts
            for row in self.by_account.get(account, ())
            if row.bank == bank and row.was_current(first_ms, last_ms)
        }

    def list_accounts(self, customer: bytes, first_ms: int, last_ms: int = END_MS) -> set[bytes]:
        """Return the accounts that a customer was listed with at any time in a period."""
        rows = self.by_customer.get(customer, ())
        return {row.account for row in rows if row.was_current(first_ms, last_ms)}

    def find_first_holder(self, bank: int, account: bytes, since_ms: int) -> bytes | None:
        """Return an account's first listed holder since a time, unless it was a joint account."""
        starts = [
            ((max(row.added_ms, since_ms), max(row.from_ms or 0, since_ms)), row.customer)
            for row in self.by_account.get(account, ())
            if row.bank == bank and row.was_current(since_ms)
        ]
        first = min((start for start, _ in starts), default=None)
        holders = {customer for start, customer in starts if start == first}
        return holders.pop() if len(holders) == 1 else None


def has_holdings_table(connection: Connection) -> bool:
    """Return whether the store can record holders. A command can precede that migration."""
    if HOLDINGS.name not in connection.info and inspect(connection).has_table(HOLDINGS.name):
        connection.info[HOLDINGS.name] = True  # it is never dropped
    return HOLDINGS.name in connection.info


def read_account_holdings(connection: Connection, accounts: Iterable[bytes]) -> list[Holding]:
    """Return all holdings of these accounts, in any bank's directory."""
    results = (connection.execute(_BY_ACCOUNT, {"keys": batch}) for batch in batched(accounts))
    return [Holding(*row) for rows in results for row in rows]


def read_customer_holdings(connection: Connection, customers: Iterable[bytes]) -> list[Holding]:
    """Return all holdings of these customers."""
    results = (connection.execute(_BY_CUSTOMER, {"keys": batch}) for batch in batched(customers))
    return [Holding(*row) for rows in results for row in rows]


def convert_period(first_day: str, last_day: str) -> tuple[int | None, int | None]:
    """Return `from_ms` and `until_ms` for two optional ISO 8601 dates, which are days in UTC."""

    def start_ms(day: str) -> int:
        return int(datetime.fromisoformat(day).replace(tzinfo=UTC).timestamp()) * 1_000

    from_ms = start_ms(first_day) if first_day else None
    return from_ms, start_ms(last_day) + DAY_MS - 1 if last_day else None
