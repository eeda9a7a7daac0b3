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
from tallystick.network.wire.errors import OperationalError, Refused
from tallystick.services.books.queries.account_history import balances
from tallystick.services.books.read_snapshot import Books, ReadSnapshot
from tallystick.services.books.shard_access import foreign_bank
from tallystick.services.books.sync.alerts import (
    BooksAlertKind,
    open_alerts_of_kind,
    raise_alert,
    resolve_alert,
)
from tallystick.services.books.sync.node_client import NoAnswer, ProvenBalances
from tallystick.services.books.sync.progress import record_reconciled_height
from tallystick.services.books.visibility import Viewer

ACCOUNTS_AT_ONCE: Final = 8
"""Accounts per round: those with open alerts first, then recently active ones, then the next in
order.
"""
PAUSE_S: Final = 2.0
"""Pause between rounds. Proving four accounts a second costs a node a few milliseconds."""

_EVERYTHING: Final = Viewer("the books", everything=True)

log = structlog.get_logger("tallystick.books")


class BalanceProofSource(Protocol):
    """A source of verified account balances."""

    async def account(self, account: bytes) -> ProvenBalances:
        """Return an account's verified balances. Raises `NoAnswer` if no node provides them."""
        ...


def _is_stored(look: ReadSnapshot) -> ColumnElement[bool]:
    """Return a SQL condition for the accounts whose balances the database has."""
    bank = look.tables.accounts.c.participant
    return bank.is_not(None) if look.shard is None else bank.in_(sorted(look.shard))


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
        self._passed = 0
        """Internal number of the last account checked in sequence."""
        self._paid = 0
        """Position of the last payment whose accounts were checked."""

    async def run(self) -> None:
        """Run reconciliation rounds until cancelled."""
        while True:
            try:
                await self.round()
            except (NoAnswer, Refused, OperationalError, SQLAlchemyError, OSError) as error:
                log.debug("balance reconciliation skipped", why=str(error))
            await asyncio.sleep(PAUSE_S)

    async def round(self) -> None:
        """Reconcile the next batch of accounts."""
        agreed = [await self._compare(account) for account in await self._books.ask(self._next)]
        if any(agreed):
            await self._books.database.write(record_reconciled_height, max(agreed))

    def _next(self, look: ReadSnapshot) -> list[bytes]:
        """Choose the accounts for the next round."""
        chosen = dict.fromkeys(
            map(bytes.fromhex, open_alerts_of_kind(look.connection, BooksAlertKind.BALANCE))
        )
        chosen = {each: None for each in chosen if foreign_bank(look, [each]) is None}
        chosen |= dict.fromkeys(self._just_paid(look))
        chosen = dict.fromkeys(
            list(chosen)[: ACCOUNTS_AT_ONCE - 2]
        )  # reserve slots for the sequential pass
        accounts = look.tables.accounts.c
        in_order = look.connection.execute(
            select(accounts.number, accounts.account)
            .where(accounts.number > self._passed, _is_stored(look))
            .order_by(accounts.number)
            .limit(ACCOUNTS_AT_ONCE - len(chosen))
        ).all()
        self._passed = in_order[-1].number if in_order else 0
        return list(chosen | dict.fromkeys(row.account for row in in_order))

    def _just_paid(self, look: ReadSnapshot) -> list[bytes]:
        """Return the accounts of the newest payments since the previous round."""
        payments, accounts = look.tables.payments.c, look.tables.accounts.c
        newest = look.connection.execute(
            select(payments.position, payments.payer, payments.payee)
            .where(payments.position > self._paid)
            .order_by(payments.position.desc())
            .limit(ACCOUNTS_AT_ONCE)
        ).all()
        if not newest:
            return []
        self._paid = newest[0].position
        numbers = {number for row in newest for number in (row.payer, row.payee)} - {None}
        known = accounts.number.in_(numbers), _is_stored(look)
        return list(look.connection.scalars(select(accounts.account).where(*known)))

    async def _compare(self, account: bytes) -> int:
        """Reconcile one account and update its alert. Return the height at which it matched, or
        0.
        """
        proven = await self._proofs.account(account)
        await self._books.wait_for(proven.height)
        held = await self._books.ask(balances, _EVERYTHING, account, proven.height)
        ours = {each.asset.code: each.balance_minor for each in held if each.balance_minor}
        theirs = {code: amount for code, amount in proven.minor.items() if amount}
        about, now_ms, database = account.hex(), self._now_ms(), self._books.database
        if ours == theirs:
            if about in await database.read(open_alerts_of_kind, BooksAlertKind.BALANCE):
                await database.write(resolve_alert, BooksAlertKind.BALANCE, about, now_ms)
                log.info("account balance matches the certified state again", account=about)
            return proven.height
        code = min(code for code in ours | theirs if ours.get(code) != theirs.get(code))
        sentence = (
            f"account {about} has {theirs.get(code, 0)} {code} (minor units) in the certified "
            f"state after block {proven.height}, but {ours.get(code, 0)} in the books "
            "database. Run `tallystick books rebuild` to rebuild the tables from the stored "
            "blocks"
        )
        alarm = BooksAlertKind.BALANCE, about, proven.height, sentence, now_ms
        if await database.write(raise_alert, *alarm):
            log.error("a balance differs from the certified state", account=about, why=sentence)
        return 0
