"""The block writer's cache of account numbers, asset numbers and each account's latest entry.

It avoids most reads between blocks. Its size is limited, and evicted values are read again.
"""

from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from sqlalchemy import Connection, Integer, column, func, select, values

from tallystick.network.proofs.control_records import Restriction
from tallystick.services.books.index.projection.bank_holdings import read_latest_holdings
from tallystick.services.database.shard import Shard, load_shard
from tallystick.services.database.tables.ledger import Tables
from tallystick.services.sql.batches import batched

CACHED_MAX: Final = 100_000
"""Maximum number of cached accounts (19 MB) and of cached latest entries (31 MB)."""
TOTALS_MAX: Final = 1_000
"""Maximum number of accounts whose `RestrictionTotals` are cached when a batch begins."""


RunningTotals = tuple[int, int, int]
"""Running totals of an account in one asset: (entry count, balance, cumulative outflow)."""

ZERO_TOTALS: Final[RunningTotals] = (0, 0, 0)


@dataclass(slots=True)
class RestrictionTotals:
    """The number of its bank's restrictions on an account, and all its blocked amounts by asset."""

    count: int = 0
    blocked_minor: Counter[str] = field(default_factory=Counter)

    def add(self, restriction: Restriction | None, sign: int) -> None:
        if restriction is not None and restriction.flags:
            self.count += 0 if restriction.by_authority else sign
            self.blocked_minor[restriction.asset] += sign * restriction.amount_minor


@dataclass(slots=True)
class WriterCache:
    """The account numbers, asset numbers and balances that the block writer caches between batches.

    The cache is valid for one table generation, as of the block with hash `block_hash`.
    """

    tables: Tables
    block_hash: bytes = b""
    shard: Shard = None
    accounts: dict[bytes, tuple[int, int | None]] = field(default_factory=dict)
    """Maps an account to its internal number and its bank (None if it has not been opened)."""
    next_account_number: int = 0
    existing_assets: dict[str, int] = field(default_factory=dict)
    """Maps the codes of existing assets to their internal numbers."""
    codes: dict[str, int] = field(default_factory=dict)
    """Like `existing_assets`, but also includes invalid codes that transactions have used."""
    next_code_number: int = 0
    serials: dict[int | None, int] = field(default_factory=dict)
    """Maps a bank to the serial number of its newest account."""
    running_totals: dict[tuple[int, int], RunningTotals] = field(default_factory=dict)
    """Maps (account, asset) to its latest running totals."""
    holdings: dict[tuple[int, int], tuple[int, int]] = field(default_factory=dict)
    """Maps (bank, asset) to the last 15-minute interval in which its total changed, and that
    total.
    """
    restriction_totals: dict[bytes, RestrictionTotals] = field(default_factory=dict)
    """Has the accounts on which the ledger has blocked a payment's amount."""

    def initialize(self, connection: Connection) -> None:
        """Initialize the cache with the data that is never loaded on demand: id counters, account
        serial numbers, assets and each bank's total holdings.
        """
        accounts, assets = self.tables.accounts, self.tables.assets
        highest_number = connection.execute(select(func.max(accounts.c.number))).scalar_one()
        self.next_account_number = highest_number + 1
        serials_query = select(accounts.c.participant, func.max(accounts.c.serial)).group_by(
            accounts.c.participant
        )
        self.serials = dict(connection.execute(serials_query).all())
        self.next_code_number = (connection.scalar(select(func.max(assets.c.number))) or 0) + 1
        assets_query = select(assets.c.code, assets.c.number).where(assets.c.exponent.is_not(None))
        self.existing_assets = {row.code: row.number for row in connection.execute(assets_query)}
        self.codes = dict(self.existing_assets)
        self.shard = load_shard(connection, self.tables.generation)
        self.holdings = read_latest_holdings(connection, self.tables)

    def assign_account_number(self, account: bytes) -> int:
        """Assign an internal number to a newly seen account. Its bank is unknown until it is
        opened.
        """
        number, self.next_account_number = self.next_account_number, self.next_account_number + 1
        self.accounts[account] = number, None
        return number

    def assign_asset_number(self, code: str) -> int:
        """Assign an internal number to a newly seen asset code."""
        number, self.next_code_number = self.next_code_number, self.next_code_number + 1
        self.codes[code] = number
        return number

    def next_serial(self, bank: int | None) -> int:
        """Return the serial number for a bank's next new account. The numbering matches the
        ledger's own counter.
        """
        self.serials[bank] += 1
        return self.serials[bank]

    def load_accounts(self, connection: Connection, account_ids: Iterable[bytes]) -> None:
        """Load the internal number and bank of each given account that is not cached yet. Accounts
        that are not in the database are skipped.
        """
        if len(self.accounts) > CACHED_MAX:
            self.accounts.clear()
        columns = self.tables.accounts.c
        missing_ids = [account_id for account_id in account_ids if account_id not in self.accounts]
        for batch in batched(missing_ids):
            query = select(columns.account, columns.number, columns.participant)
            for account, number, participant in connection.execute(
                query.where(columns.account.in_(batch))
            ):
                self.accounts[account] = number, participant

    def load_asset_numbers(self, connection: Connection, asset_codes: Iterable[str]) -> None:
        """Load the internal number of each given asset code that is not cached yet. Codes that are
        not in the database are skipped.
        """
        if len(self.codes) > CACHED_MAX:
            self.codes = dict(self.existing_assets)
        columns = self.tables.assets.c
        missing_codes = [code for code in asset_codes if code not in self.codes]
        for batch in batched(missing_codes):
            query = select(columns.code, columns.number).where(columns.code.in_(batch))
            for code, number in connection.execute(query):
                self.codes[code] = number

    def load_running_totals(self, connection: Connection, pairs: Iterable[tuple[int, int]]) -> None:
        """Load the latest running totals for the (account, asset) pairs that are not cached."""
        if len(self.running_totals) > CACHED_MAX:
            self.running_totals.clear()
        missing_pairs = [pair for pair in pairs if pair not in self.running_totals]
        for batch in batched(missing_pairs):
            rows = connection.execute(_select_last_entries(self.tables, batch))
            for account, asset, number, balance_minor, outflow_low, outflow_high in rows:
                if number is None:
                    self.running_totals[account, asset] = ZERO_TOTALS
                else:
                    outflow_minor = outflow_low + (outflow_high << 63)
                    self.running_totals[account, asset] = number, balance_minor, outflow_minor


def _select_last_entries(tables: Tables, pairs: Sequence[tuple[int, int]]) -> Any:
    """Build the query for the latest entry of each (account, asset) pair.

    One subquery per column makes both databases use the index, whatever their table statistics say.
    """
    requested = (
        values(column("account", Integer), column("asset", Integer), name="asked").data(pairs).cte()
    )
    entries = tables.entries

    def select_last_value(name: str) -> Any:
        return (
            select(entries.c[name])
            .where(entries.c.account == requested.c.account, entries.c.asset == requested.c.asset)
            .order_by(entries.c.position.desc(), entries.c.side.desc())
            .limit(1)
            .scalar_subquery()
        )

    names = "number", "balance_minor", "out_minor", "out_turns"
    return select(requested.c.account, requested.c.asset, *map(select_last_value, names))
