"""The books service indexes a real network across crashes, with no gaps, duplicate rows or invalid
receipts.
"""

import asyncio
import random
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

import pytest
from sqlalchemy import Connection, func, select, update

from tallystick.network.proofs.receipts import Status
from tallystick.network.proofs.verifier import Verifier
from tallystick.network.wire.errors import OperationalError
from tallystick.services.books.block_store.receipts import ReceiptBuilder
from tallystick.services.books.config import BooksConfig
from tallystick.services.books.cursor import place_at
from tallystick.services.books.database import Database, SqliteDatabase
from tallystick.services.books.projection.table_generations import initialize_books
from tallystick.services.books.queries import members
from tallystick.services.books.read_snapshot import Books
from tallystick.services.books.sync.alerts import BooksAlertKind, open_alerts_of_kind
from tallystick.services.books.sync.block_follower import follow
from tallystick.services.books.sync.node_client import NodeConnections
from tallystick.services.books.sync.node_monitor import HttpStatuses, NodeMonitor
from tallystick.services.books.sync.progress import progress
from tallystick.services.books.sync.reconciliation import BalanceReconciler
from tallystick.services.books.tables import GENERATIONS, tables_of
from tallystick.services.books.view_models import MemberState
from tallystick.services.books.visibility import Viewer
from tallystick.testing import RunningNetwork, running_network
from tests.books.ledgers import town_genesis

FOLLOW = """
import asyncio, sys
from pathlib import Path
from tallystick.services.books.database import SqliteDatabase
from tallystick.services.books.sync.block_follower import follow
from tests.e2e.test_books_following import config_of

asyncio.run(follow(config_of(Path(sys.argv[1])), SqliteDatabase(Path(sys.argv[2])), asyncio.Event()))
"""
LIVES = 5


def config_of(folder: Path) -> BooksConfig:
    """Return a minimal configuration. The follower reads only the network file."""
    unused = folder / "network.json"
    return BooksConfig(
        network=folder / "network.json",
        token=folder / "tokens" / "regulator.jwt",
        tls_key=unused,
        tls_certificate=unused,
        jwks=unused,
    )


@pytest.fixture
def network(tmp_path: Path) -> Iterator[RunningNetwork]:
    with running_network(tmp_path / "network") as running:
        yield running


@contextmanager
def follower(network: RunningNetwork, path: Path) -> Iterator[None]:
    """Run the follower in a separate process, and kill it on exit."""
    process = subprocess.Popen([sys.executable, "-c", FOLLOW, str(network.folder), str(path)])
    try:
        yield
        assert process.poll() is None
    finally:
        process.kill()
        process.wait()


def height(connection: Connection) -> int:
    return connection.scalar(select(GENERATIONS.c.height)) or 0


async def reach(database: Database, wanted: int) -> None:
    async with asyncio.timeout(60):
        while await database.read(height) < wanted:
            await asyncio.sleep(0.02)


async def pay(network: RunningNetwork, stop: asyncio.Event) -> tuple[int, int]:
    """Pay in batches of ten until `stop` is set. Return the number settled and the height of the
    last payment.
    """
    receiver, count, last = network.account("bank-b"), 0, 0
    async with network.wallet("bank-a") as bank:
        while not stop.is_set():
            outcomes = await asyncio.gather(*(bank.pay(receiver, "0.01", "USD") for _ in range(10)))
            count += len(outcomes)
            last = max(outcome.receipt.block.header.height for outcome in outcomes)
    return count, last


async def test_a_follower_that_is_killed_again_and_again_loses_nothing(
    network: RunningNetwork, tmp_path: Path
) -> None:
    database, draw = SqliteDatabase(tmp_path / "books.sqlite"), random.Random(7)
    await database.write(initialize_books, network.file.genesis)
    await asyncio.to_thread(network.fund, network.account("bank-a"), "1000.00")
    stop = asyncio.Event()
    paying = asyncio.create_task(pay(network, stop))
    for _ in range(LIVES):
        with follower(network, database.path):
            await reach(database, await database.read(height) + 1)
            await asyncio.sleep(draw.uniform(0, 0.5))  # kill at a random moment
    stop.set()
    count, last = await paying
    with follower(network, database.path):
        await reach(database, last)

    def check(connection: Connection) -> int:
        tables, receipts = tables_of(1), ReceiptBuilder(connection)
        verifier = Verifier(network.file.genesis)
        heights = list(connection.scalars(select(tables.blocks.c.height).order_by("height")))
        assert heights == list(range(len(heights)))
        settled = 0
        for position in connection.scalars(select(tables.payments.c.position)).all():
            verdict = verifier.receipt(receipts.at(place_at(position)))
            assert verdict.ok, verdict
            settled += verdict.status is Status.SETTLED
        assert connection.scalar(select(func.sum(tables.blocks.c.transactions))) == settled
        return settled

    assert await database.read(check) == count + 1
    await database.close()


async def test_balances_are_compared_with_what_nodes_prove(
    network: RunningNetwork, tmp_path: Path
) -> None:
    account = network.account("bank-a")
    await asyncio.to_thread(network.fund, account, "12.50")
    config = config_of(network.folder)
    lines = NodeConnections(config, network.file)
    proven = await lines.account(account)
    assert proven.minor == {"USD": 1250}
    assert (await lines.record(account)).block.header.height >= proven.height
    database, stop = SqliteDatabase(tmp_path / "books.sqlite"), asyncio.Event()
    following = asyncio.create_task(follow(config, database, stop))
    books = Books(database, network.file.genesis)
    async with asyncio.timeout(60):
        while not (tmp_path / "books.sqlite").exists():
            await asyncio.sleep(0.01)
    await database.write(initialize_books, network.file.genesis)
    await reach(database, proven.height)
    await BalanceReconciler(books, lines).round()
    assert await database.read(open_alerts_of_kind, BooksAlertKind.BALANCE) == {}
    found = await database.read(progress)
    assert found is not None
    assert (found.agreed_height or 0) >= proven.height
    await database.write(
        lambda connection: connection.execute(update(tables_of(1).entries).values(balance_minor=7))
    )
    await BalanceReconciler(books, lines).round()
    assert account.hex() in await database.read(open_alerts_of_kind, BooksAlertKind.BALANCE)
    stop.set()
    await following
    await lines.close()
    await database.close()


async def test_a_member_that_is_away_is_named_and_no_other(
    network: RunningNetwork, tmp_path: Path
) -> None:
    database = SqliteDatabase(tmp_path / "books.sqlite")
    await database.write(initialize_books, network.file.genesis)
    books, bank = Books(database, network.file.genesis), Viewer("a bank", participant=1)
    statuses = HttpStatuses(config_of(network.folder), network.file)
    watching = NodeMonitor(database, statuses)
    await watching.round()
    assert [each.is_up for each in await books.ask(members, bank)] == [True] * 4
    away = network.running[-1]
    await asyncio.to_thread(network.stop_node, away)
    await watching.round()
    down = [each for each in await books.ask(members, bank) if not each.is_up]
    assert [(each.name, each.state) for each in down] == [(away, MemberState.SILENT)]
    assert down[0].sentence
    await statuses.close()
    await database.close()


async def test_what_an_operator_must_change_is_said_at_the_start(
    network: RunningNetwork, tmp_path: Path
) -> None:
    config, stop = config_of(network.folder), asyncio.Event()
    (tmp_path / "empty").write_text("\n")
    other = SqliteDatabase(tmp_path / "other.sqlite")
    await other.write(initialize_books, town_genesis())
    for wrong, sentence in (
        (replace(config, token=tmp_path / "empty"), "does not contain a token"),
        (replace(config, token=tmp_path / "none"), "cannot read the token"),
        (replace(config, follow=("bank-x",)), "unknown nodes in `follow`: bank-x"),
        (replace(config, network=tmp_path / "none"), "No such file"),
        (config, "belongs to another network"),
    ):
        with pytest.raises(OperationalError, match=sentence):
            await follow(wrong, other, stop)
    await other.close()
