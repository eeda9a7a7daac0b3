"""A balance that differs from the certified state raises an alert naming the account, until it
matches again.
"""

from dataclasses import dataclass, field

from sqlalchemy import Connection, select, update

from tallystick.services.books.database import Database
from tallystick.services.books.sync.alerts import BooksAlertKind, open_alerts_of_kind
from tallystick.services.books.sync.node_client import ProvenBalances
from tallystick.services.books.sync.reconciliation import ACCOUNTS_AT_ONCE, BalanceReconciler
from tallystick.services.books.tables import ALARMS, tables_of
from tests.books.ledgers import ALDER, BIRCH, Town, everyday, filled_books


@dataclass
class CertifiedState:
    """A fake source of proven account state, backed by the test ledger."""

    town: Town
    asked: list[bytes] = field(default_factory=list)

    async def account(self, account: bytes) -> ProvenBalances:
        self.asked.append(account)
        found = self.town.ledger.account(account)
        assert found is not None
        return ProvenBalances(self.town.ledger.height, dict(found.balances))


def add(connection: Connection, account: bytes, amount_minor: int) -> None:
    """Corrupt an account's latest balance directly in the database."""
    tables = tables_of(1)
    entries = tables.entries.c
    number = connection.scalar(
        select(tables.accounts.c.number).where(tables.accounts.c.account == account)
    )
    last = connection.execute(
        select(entries.position, entries.asset)
        .where(entries.account == number)
        .order_by(entries.position.desc())
    ).first()
    assert last is not None
    connection.execute(
        update(tables.entries)
        .where(entries.account == number, entries.position == last.position)
        .values(balance_minor=entries.balance_minor + amount_minor)
    )


async def test_a_false_balance_is_an_alarm_until_it_fits_again(database: Database) -> None:
    day = everyday()
    state = CertifiedState(day.town)
    comparing = BalanceReconciler(await filled_books(database, day.town), state, lambda: 5)
    await comparing.round()
    assert {day.alice.account, day.bob.account} <= set(state.asked)
    assert await database.read(open_alerts_of_kind, BooksAlertKind.BALANCE) == {}

    await database.write(add, day.bob.account, 1)
    for _ in range(3):
        await comparing.round()
    (about, sentence), *others = (
        await database.read(open_alerts_of_kind, BooksAlertKind.BALANCE)
    ).items()
    assert (about, others) == (day.bob.account.hex(), [])
    assert f"account {about} has" in sentence

    await database.write(add, day.bob.account, -1)
    await comparing.round()
    assert await database.read(open_alerts_of_kind, BooksAlertKind.BALANCE) == {}
    rows = await database.read(lambda connection: connection.execute(select(ALARMS)).all())
    assert [row.ended_ms for row in rows] == [5]


async def test_every_account_has_its_turn_and_who_was_just_paid_is_first(
    database: Database,
) -> None:
    town = Town()
    people = [town.open(ALDER) for _ in range(30)]
    town.seal(town.issues(people[17], 100))
    state = CertifiedState(town)
    comparing = BalanceReconciler(await filled_books(database, town), state)
    await comparing.round()
    assert people[17].account in state.asked
    assert len(state.asked) <= ACCOUNTS_AT_ONCE
    for _ in range(5):
        await comparing.round()
    wanted = {each.account for each in (*people, town.root(ALDER), town.root(BIRCH))}
    assert wanted <= set(state.asked)
