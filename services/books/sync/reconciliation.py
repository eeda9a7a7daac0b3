"""Continuously reconciles indexed balances with the certified state, a few accounts at a time.

The books service derives balances from payments, while validators sign the balances themselves. If
the two match, no payment was missed or indexed twice. A node proves an account at its latest block,
and the indexed balance is read at the same block. A mismatch raises an alert. The wallet's code
verifies the proofs.
"""

import asyncio
from collections.abc import Callable
from typing import Final, Protocol

import structlog
from sqlalchemy import ColumnElement, select
from sqlalchemy.exc import SQLAlchemyError

from tallystick.common.clock import unix_ms
from tallystick.common.errors import OperationalError
from tallystick.network.wire.errors import Refused
from tallystick.services.books.sync.alerts import (
    BooksAlertKind,
    list_open_alerts_of_kind,
    raise_alert,
    resolve_alert,
)
from tallystick.services.books.sync.node_client import NodeRequestError, ProvenBalances
from tallystick.services.books.sync.progress import record_reconciled_height
from tallystick.services.database.queries.account_history import read_balance_amounts
from tallystick.services.database.read_snapshot import Books, ReadSnapshot
from tallystick.services.database.shard_access import find_foreign_bank
from tallystick.services.database.visibility import Viewer
from tallystick.services.sql.changes import Topic

ACCOUNTS_PER_ROUND: Final = 8
"""Accounts per round: those with open alerts first, then recently active ones, then the next in
order.
"""
PAUSE_S: Final = 2.0
"""Pause between rounds. Proving four accounts a second costs a node a few milliseconds."""
IDLE_PAUSE_S: Final = 15.0
"""The same while no block has a transaction."""

_FULL_ACCESS_VIEWER: Final = Viewer("the books", everything=True)

log = structlog.get_logger("tallystick.books")


class BalanceProofSource(Protocol):
    """A source of verified account balances."""

    async def account(self, account: bytes) -> ProvenBalances:
        """Return an account's verified balances. Raises `NodeRequestError` if no node provides
        them.
        """
        ...


def _stored_account_condition(snapshot: ReadSnapshot) -> ColumnElement[bool]:
    """Return a SQL condition for the accounts whose balances the database has."""
    bank = snapshot.tables.accounts.c.participant
    return bank.is_not(None) if snapshot.shard is None else bank.in_(sorted(snapshot.shard))


class BalanceReconciler:
    """Cycles through all accounts and compares their indexed balances with the certified state."""

    def __init__(
        self,
        books: Books,
        proofs: BalanceProofSource,
        now_ms: Callable[[], int] = unix_ms,
    ) -> None:
        self._books = books
        self._proofs = proofs
        self._now_ms = now_ms
        self._last_account_number = 0
        """Internal number of the last account checked in sequence."""
        self._last_payment_position = 0
        """Position of the last payment whose accounts were checked."""

    async def run(self) -> None:
        """Run reconciliation rounds until cancelled."""
        changes = self._books.database.watch(Topic.LEDGER)
        while True:
            try:
                await self.reconcile_once()
            except (NodeRequestError, Refused, OperationalError, SQLAlchemyError, OSError) as error:
                log.debug("balance reconciliation skipped", why=str(error))
            await asyncio.sleep(PAUSE_S)
            await changes.wait(IDLE_PAUSE_S - PAUSE_S)

    async def reconcile_once(self) -> None:
        """Reconcile the next batch of accounts."""
        matched_heights = [
            await self._reconcile_account(account)
            for account in await self._books.run_query(self._choose_accounts)
        ]
        if any(matched_heights):
            await self._books.database.write(record_reconciled_height, max(matched_heights))

    def _choose_accounts(self, snapshot: ReadSnapshot) -> list[bytes]:
        open_alerts = list_open_alerts_of_kind(snapshot.connection, BooksAlertKind.BALANCE)
        alerted_accounts = [bytes.fromhex(subject) for subject in open_alerts]
        candidates = [
            account
            for account in alerted_accounts
            if find_foreign_bank(snapshot, [account]) is None
        ]
        candidates += self._list_recently_active_accounts(snapshot)
        # Reserve two slots for the sequential pass over all accounts.
        priority_accounts = list(dict.fromkeys(candidates))[: ACCOUNTS_PER_ROUND - 2]
        accounts = snapshot.tables.accounts.c
        sequential_rows = snapshot.connection.execute(
            select(accounts.number, accounts.account)
            .where(accounts.number > self._last_account_number, _stored_account_condition(snapshot))
            .order_by(accounts.number)
            .limit(ACCOUNTS_PER_ROUND - len(priority_accounts))
        ).all()
        self._last_account_number = sequential_rows[-1].number if sequential_rows else 0
        sequential_accounts = [row.account for row in sequential_rows]
        return list(dict.fromkeys(priority_accounts + sequential_accounts))

    def _list_recently_active_accounts(self, snapshot: ReadSnapshot) -> list[bytes]:
        """Return the accounts of the newest payments since the previous round."""
        payments = snapshot.tables.payments.c
        accounts = snapshot.tables.accounts.c
        rows = snapshot.connection.execute(
            select(payments.position, payments.payer, payments.payee)
            .where(payments.position > self._last_payment_position)
            .order_by(payments.position.desc())
            .limit(ACCOUNTS_PER_ROUND)
        ).all()
        if not rows:
            return []
        self._last_payment_position = rows[0].position
        account_numbers = {number for row in rows for number in (row.payer, row.payee)} - {None}
        query = select(accounts.account).where(
            accounts.number.in_(account_numbers), _stored_account_condition(snapshot)
        )
        return list(snapshot.connection.scalars(query))

    async def _reconcile_account(self, account: bytes) -> int:
        """Reconcile one account and update its alert. Return the height at which it matched, or
        0.
        """
        proof = await self._proofs.account(account)
        await self._books.wait_for(proof.height)
        indexed_balances = await self._books.run_query(
            read_balance_amounts, _FULL_ACCESS_VIEWER, account, proof.height
        )
        indexed_amounts = {code: amount for code, amount in indexed_balances.items() if amount}
        certified_amounts = {code: amount for code, amount in proof.minor.items() if amount}
        subject = account.hex()
        now_ms = self._now_ms()
        database = self._books.database
        if indexed_amounts == certified_amounts:
            if subject in await database.read(list_open_alerts_of_kind, BooksAlertKind.BALANCE):
                await database.write(resolve_alert, BooksAlertKind.BALANCE, subject, now_ms)
                log.info("account balance matches the certified state again", account=subject)
            return proof.height
        asset = min(
            code
            for code in indexed_amounts | certified_amounts
            if indexed_amounts.get(code) != certified_amounts.get(code)
        )
        message = (
            f"account {subject} has {certified_amounts.get(asset, 0)} {asset} (minor units) in the "
            f"certified state after block {proof.height}, but {indexed_amounts.get(asset, 0)} in "
            "the books database. Run `tallystick books rebuild` to rebuild the tables from the "
            "stored blocks"
        )
        is_new_alert = await database.write(
            raise_alert, BooksAlertKind.BALANCE, subject, proof.height, message, now_ms
        )
        if is_new_alert:
            log.error("a balance differs from the certified state", account=subject, asset=asset)
        return 0
