"""Looks up the bank of each party's account, and whether the account is a shared one."""

from collections.abc import Iterable
from functools import lru_cache
from typing import Any, NamedTuple

from sqlalchemy import Select, Table, bindparam, select

from tallystick.services.database.queries.bank_accounts import get_settlement_accounts
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.sql.batches import batched


class AccountHolder(NamedTuple):
    """The bank that holds an account."""

    bank: int
    bank_name: str
    is_shared: bool
    """Whether it is a root or settlement account, which serves many people."""


class AccountHolders:
    """Reads each account of one snapshot at most once."""

    def __init__(self, snapshot: ReadSnapshot) -> None:
        self._snapshot = snapshot
        self._settlement_accounts = set(get_settlement_accounts(snapshot).values())
        self._requested: set[bytes] = set()
        self._holders: dict[bytes, AccountHolder] = {}

    def load(self, account_ids: Iterable[bytes]) -> dict[bytes, AccountHolder]:
        """Return the holders of these accounts and of all earlier ones, unless they are unknown."""
        missing = set(account_ids) - self._requested
        self._requested |= missing
        tables, connection = self._snapshot.tables, self._snapshot.connection
        query = _build_holders_query(tables.accounts, tables.banks)
        for batch in batched(missing):
            for account, bank, serial, bank_name in connection.execute(query, {"ids": batch}).all():
                is_shared = serial == 0 or account in self._settlement_accounts
                self._holders[account] = AccountHolder(bank, bank_name, is_shared)
        return self._holders


@lru_cache(maxsize=4)
def _build_holders_query(accounts: Table, banks: Table) -> Select[*tuple[Any, ...]]:
    """Build the query only once, because building it costs more than running it."""
    return (
        select(accounts.c.account, accounts.c.participant, accounts.c.serial, banks.c.name)
        .join_from(accounts, banks, banks.c.number == accounts.c.participant)
        .where(accounts.c.account.in_(bindparam("ids", expanding=True)))
    )
