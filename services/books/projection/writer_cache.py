"""The block writer's cache of account numbers, asset numbers and each account's latest entry.

It avoids most reads between blocks. Its size is limited, and evicted values are read again.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from sqlalchemy import Connection, Integer, bindparam, column, func, select, values

from tallystick.services.books.projection.bank_holdings import last_holdings
from tallystick.services.books.shard import Shard, shard_of
from tallystick.services.books.tables import Tables

CACHED_MAX: Final = 100_000
"""Maximum number of cached accounts (19 MB) and of cached latest entries (31 MB)."""
LOOKUP_BATCH: Final = 500
NO_ASSET: Final = 0
"""The asset number used in `entries` for all invalid asset codes."""


Last = tuple[int, int, int]
"""Running totals of an account in one asset: (entry count, balance, cumulative outflow)."""

NOTHING: Final[Last] = (0, 0, 0)


@dataclass(slots=True)
class WriterCache:
    """The account numbers, asset numbers and balances that the block writer caches between batches.

    The cache is valid for one table generation, as of the block with hash `link`.
    """

    tables: Tables
    link: bytes = b""
    shard: Shard = None
    accounts: dict[bytes, tuple[int, int | None]] = field(default_factory=dict)
    """Maps an account to its internal number and its bank (None if it has not been opened)."""
    accounts_next: int = 0
    existing: dict[str, int] = field(default_factory=dict)
    """Maps the codes of existing assets to their internal numbers."""
    codes: dict[str, int] = field(default_factory=dict)
    """Like `existing`, but also includes invalid codes that transactions have used."""
    codes_next: int = 0
    serials: dict[int | None, int] = field(default_factory=dict)
    """Maps a bank to the serial number of its newest account."""
    last: dict[tuple[int, int], Last] = field(default_factory=dict)
    """Maps (account, asset) to its latest running totals."""
    holdings: dict[tuple[int, int], tuple[int, int]] = field(default_factory=dict)
    """Maps (bank, asset) to the last 15-minute interval in which its total changed, and that
    total.
    """

    def begin(self, connection: Connection) -> None:
        """Initialize the cache with the data that is never loaded on demand: id counters, account
        serial numbers, assets and each bank's total holdings.
        """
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
        self.shard = shard_of(connection, self.tables.generation)
        self.holdings = last_holdings(connection, self.tables)

    def assign_account_number(self, account: bytes) -> int:
        """Assign an internal number to a newly seen account. Its bank is unknown until it is
        opened.
        """
        number, self.accounts_next = self.accounts_next, self.accounts_next + 1
        self.accounts[account] = number, None
        return number

    def assign_code_number(self, code: str) -> int:
        """Assign an internal number to a newly seen asset code."""
        number, self.codes_next = self.codes_next, self.codes_next + 1
        self.codes[code] = number
        return number

    def next_serial(self, bank: int | None) -> int:
        """Return the serial number for a bank's next new account. The numbering matches the
        ledger's own counter.
        """
        self.serials[bank] += 1
        return self.serials[bank]

    def load_accounts(self, connection: Connection, wanted: Iterable[bytes]) -> None:
        """Load the internal number and bank of each given account that is not cached yet. Accounts
        that are not in the database are skipped.
        """
        if len(self.accounts) > CACHED_MAX:
            self.accounts.clear()
        table = self.tables.accounts
        statement = select(table.c.account, table.c.number, table.c.participant).where(
            table.c.account.in_(bindparam("wanted", expanding=True))
        )
        for some in _in_parts([each for each in wanted if each not in self.accounts]):
            for account, number, participant in connection.execute(statement, {"wanted": some}):
                self.accounts[account] = number, participant

    def load_codes(self, connection: Connection, wanted: Iterable[str]) -> None:
        """Load the internal number of each given asset code that is not cached yet. Codes that are
        not in the database are skipped.
        """
        if len(self.codes) > CACHED_MAX:
            self.codes = dict(self.existing)
        table = self.tables.assets
        statement = select(table.c.code, table.c.number).where(
            table.c.code.in_(bindparam("wanted", expanding=True))
        )
        for some in _in_parts([each for each in wanted if each not in self.codes]):
            for code, number in connection.execute(statement, {"wanted": some}):
                self.codes[code] = number

    def load_last_entries(self, connection: Connection, wanted: Iterable[tuple[int, int]]) -> None:
        """Load the latest running totals for the (account, asset) pairs that are not cached."""
        if len(self.last) > CACHED_MAX:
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
    for begin in range(0, len(wanted), LOOKUP_BATCH):
        yield wanted[begin : begin + LOOKUP_BATCH]


def _last_entries(tables: Tables, wanted: Sequence[tuple[int, int]]) -> Any:
    """Build the query for the latest entry of each (account, asset) pair.

    One subquery per column makes both databases use the index, whatever their table statistics say.
    """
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
