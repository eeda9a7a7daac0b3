"""What a writer remembers from one block to the next, so that it seldom reads: numbers of accounts and codes, and the last entry of each
account and asset. Bounded; what is forgotten is read again.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from sqlalchemy import Connection, Integer, bindparam, column, func, select, values

from tallystick.services.books.projection.bank_holdings import last_holdings
from tallystick.services.books.tables import Tables

REMEMBERED_MAX: Final = 100_000
"""Accounts, and last entries: 19 and 31 MB."""
ASKED_AT_ONCE: Final = 500
NO_ASSET: Final = 0
"""Number in `entries` of every code that does not exist."""


Last = tuple[int, int, int]
"""Of an account and asset, after its last entry: how many there are, the balance, all that ever went out."""

NOTHING: Final[Last] = (0, 0, 0)


@dataclass(slots=True)
class Carried:
    """Of one generation, as of the block with this link."""

    tables: Tables
    link: bytes = b""
    accounts: dict[bytes, tuple[int, int | None]] = field(default_factory=dict)
    """Account → its number, and its bank if it exists."""
    accounts_next: int = 0
    existing: dict[str, int] = field(default_factory=dict)
    """Codes of the assets that exist → their numbers."""
    codes: dict[str, int] = field(default_factory=dict)
    """The same, and codes that only somebody's mistake names."""
    codes_next: int = 0
    serials: dict[int | None, int] = field(default_factory=dict)
    """Bank → the last serial that the ledger gave to an account of it."""
    last: dict[tuple[int, int], Last] = field(default_factory=dict)
    """(account, asset) → its last entry."""
    holdings: dict[tuple[int, int], tuple[int, int]] = field(default_factory=dict)
    """(bank, asset) → the last quarter of an hour in which the bank's holding changed, and what it has been since."""

    def begin(self, connection: Connection) -> None:
        """Read what has to be known whole."""
        accounts, assets = self.tables.accounts, self.tables.assets
        highest = connection.execute(select(func.max(accounts.c.number))).scalar_one()
        self.accounts_next = highest + 1
        by_bank = select(accounts.c.participant, func.max(accounts.c.serial)).group_by(
            accounts.c.participant
        )
        self.serials = {row[0]: row[1] for row in connection.execute(by_bank)}
        self.codes_next = (connection.scalar(select(func.max(assets.c.number))) or 0) + 1
        known = select(assets.c.code, assets.c.number).where(assets.c.exponent.is_not(None))
        self.existing = {row[0]: row[1] for row in connection.execute(known)}
        self.codes = dict(self.existing)
        self.holdings = last_holdings(connection, self.tables)

    def name_account(self, account: bytes) -> int:
        """The number of an account that nobody has named before. Its bank is known once it is opened."""
        number, self.accounts_next = self.accounts_next, self.accounts_next + 1
        self.accounts[account] = number, None
        return number

    def name_code(self, code: str) -> int:
        """The number of a code that nobody has named before."""
        number, self.codes_next = self.codes_next, self.codes_next + 1
        self.codes[code] = number
        return number

    def next_serial(self, bank: int | None) -> int:
        """The ledger counts the accounts of each bank."""
        self.serials[bank] += 1
        return self.serials[bank]

    def know_accounts(self, connection: Connection, wanted: Iterable[bytes]) -> None:
        """Read the accounts that are not remembered. Those without a row stay unknown."""
        if len(self.accounts) > REMEMBERED_MAX:
            self.accounts.clear()
        table = self.tables.accounts
        statement = select(table.c.account, table.c.number, table.c.participant).where(
            table.c.account.in_(bindparam("wanted", expanding=True))
        )
        for some in _in_parts([each for each in wanted if each not in self.accounts]):
            for account, number, participant in connection.execute(statement, {"wanted": some}):
                self.accounts[account] = number, participant

    def know_codes(self, connection: Connection, wanted: Iterable[str]) -> None:
        """Read the codes that are not remembered. Those without a row stay unknown."""
        if len(self.codes) > REMEMBERED_MAX:
            self.codes = dict(self.existing)
        table = self.tables.assets
        statement = select(table.c.code, table.c.number).where(
            table.c.code.in_(bindparam("wanted", expanding=True))
        )
        for some in _in_parts([each for each in wanted if each not in self.codes]):
            for code, number in connection.execute(statement, {"wanted": some}):
                self.codes[code] = number

    def know_last(self, connection: Connection, wanted: Iterable[tuple[int, int]]) -> None:
        """Read the last entries that are not remembered."""
        if len(self.last) > REMEMBERED_MAX:
            self.last.clear()
        for some in _in_parts([each for each in wanted if each not in self.last]):
            for account, asset, number, balance_minor, *out in connection.execute(
                _last_entries(self.tables, some)
            ):
                last = (
                    NOTHING if number is None else (number, balance_minor, out[0] + (out[1] << 63))
                )
                self.last[account, asset] = last


def _in_parts(wanted: list[Any]) -> Iterable[list[Any]]:
    for begin in range(0, len(wanted), ASKED_AT_ONCE):
        yield wanted[begin : begin + ASKED_AT_ONCE]


def _last_entries(tables: Tables, wanted: Sequence[tuple[int, int]]) -> Any:
    """One look into the index for each column: both databases do that, whatever they think of the table's size."""
    asked = (
        values(column("account", Integer), column("asset", Integer), name="asked")
        .data(wanted)
        .cte()
    )
    entries = tables.entries

    def last(name: str) -> Any:
        return (
            select(entries.c[name])
            .where(entries.c.account == asked.c.account, entries.c.asset == asked.c.asset)
            .order_by(entries.c.position.desc(), entries.c.side.desc())
            .limit(1)
            .scalar_subquery()
        )

    names = "number", "balance_minor", "out_minor", "out_turns"
    return select(asked.c.account, asked.c.asset, *map(last, names))
