"""A balance that differs from the certified state raises an alert naming the account, until it
matches again.
"""

from dataclasses import dataclass, field

from sqlalchemy import Connection, select, update

from tallystick.services.books.sync.alerts import BooksAlertKind, list_open_alerts_of_kind
from tallystick.services.books.sync.node_client import ProvenBalances
from tallystick.services.books.sync.reconciliation import ACCOUNTS_PER_ROUND, BalanceReconciler
from tallystick.services.database.tables.ledger import define_generation_tables
from tallystick.services.database.tables.permanent import ALARMS
from tallystick.services.sql.connections import Database
from tests.books.ledgers import ALDER, BIRCH, FakeLedger, build_everyday_scenario, load_books


@dataclass
class FakeCertifiedState:
    """A fake source of proven account state, backed by the test ledger."""

    fake_ledger: FakeLedger
    asked: list[bytes] = field(default_factory=list)

    async def account(self, account: bytes) -> ProvenBalances:
        self.asked.append(account)
        record = self.fake_ledger.ledger.account(account)
        assert record is not None
        return ProvenBalances(self.fake_ledger.ledger.height, dict(record.balances))


def corrupt_balance(connection: Connection, account: bytes, amount_minor: int) -> None:
    """Corrupt an account's latest balance directly in the database."""
    tables = define_generation_tables(1)
    entries = tables.entries.c
    account_number = connection.scalar(
        select(tables.accounts.c.number).where(tables.accounts.c.account == account)
    )
    last_entry = connection.execute(
        select(entries.position, entries.asset)
        .where(entries.account == account_number)
        .order_by(entries.position.desc())
    ).first()
    assert last_entry is not None
    connection.execute(
        update(tables.entries)
        .where(entries.account == account_number, entries.position == last_entry.position)
        .values(balance_minor=entries.balance_minor + amount_minor)
    )


async def test_balance_mismatch_raises_alert_until_fixed(database: Database) -> None:
    day = build_everyday_scenario()
    state = FakeCertifiedState(day.fake_ledger)
    reconciler = BalanceReconciler(await load_books(database, day.fake_ledger), state, lambda: 5)
    await reconciler.reconcile_once()
    assert {day.alice.account, day.bob.account} <= set(state.asked)
    assert await database.read(list_open_alerts_of_kind, BooksAlertKind.BALANCE) == {}

    await database.write(corrupt_balance, day.bob.account, 1)
    for _ in range(3):
        await reconciler.reconcile_once()
    (subject, message), *others = (
        await database.read(list_open_alerts_of_kind, BooksAlertKind.BALANCE)
    ).items()
    assert (subject, others) == (day.bob.account.hex(), [])
    assert f"account {subject} has" in message

    await database.write(corrupt_balance, day.bob.account, -1)
    await reconciler.reconcile_once()
    assert await database.read(list_open_alerts_of_kind, BooksAlertKind.BALANCE) == {}
    rows = await database.read(lambda connection: connection.execute(select(ALARMS)).all())
    assert [row.ended_ms for row in rows] == [5]


async def test_all_accounts_are_reconciled_starting_with_recently_paid(
    database: Database,
) -> None:
    fake_ledger = FakeLedger()
    holders = [fake_ledger.open(ALDER) for _ in range(30)]
    fake_ledger.seal(fake_ledger.make_issue(holders[17], 100))
    state = FakeCertifiedState(fake_ledger)
    reconciler = BalanceReconciler(await load_books(database, fake_ledger), state)
    await reconciler.reconcile_once()
    assert holders[17].account in state.asked
    assert len(state.asked) <= ACCOUNTS_PER_ROUND
    for _ in range(5):
        await reconciler.reconcile_once()
    expected = {
        holder.account
        for holder in (
            *holders,
            fake_ledger.get_root_holder(ALDER),
            fake_ledger.get_root_holder(BIRCH),
        )
    }
    assert expected <= set(state.asked)
