"""The books service indexes a real network across crashes, with no gaps, duplicate rows or invalid
receipts.
"""

import asyncio
import random
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

import pytest
from sqlalchemy import Connection, func, select, update

from localnet.network import tallystick_command
from localnet.waiting import wait_until_async
from tallystick.common.errors import OperationalError
from tallystick.network.proofs.receipts import Status
from tallystick.network.proofs.verifier import Verifier
from tallystick.services.books.sync.alerts import BooksAlertKind, list_open_alerts_of_kind
from tallystick.services.books.sync.block_follower import follow
from tallystick.services.books.sync.node_client import NodeConnections
from tallystick.services.books.sync.node_monitor import HttpStatusSource, NodeMonitor
from tallystick.services.books.sync.progress import read_follower_progress
from tallystick.services.books.sync.reconciliation import BalanceReconciler
from tallystick.services.database.blocks.receipts import ReceiptBuilder
from tallystick.services.database.cursor import decode_position
from tallystick.services.database.generations.table_generations import initialize_books
from tallystick.services.database.queries.network_status import list_validator_statuses
from tallystick.services.database.read_snapshot import Books
from tallystick.services.database.tables.ledger import define_generation_tables
from tallystick.services.database.tables.permanent import GENERATIONS
from tallystick.services.database.view_models import MemberState
from tallystick.services.database.visibility import Viewer
from tallystick.services.runtime.books_config import BooksConfig
from tallystick.services.sql.connections import Database, SqliteDatabase, open_database
from tallystick.services.sql.leases import LEASES, create_lease_table
from tallystick.testing import RunningNetwork
from tests.books.ledgers import make_test_genesis
from tests.books.postgres import server
from tests.networks import read_status, run_network

__all__ = ["server"]

KILL_COUNT = 5


@pytest.fixture(scope="module")
def network(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningNetwork]:
    with run_network(tmp_path_factory.mktemp("sync") / "network") as running:
        yield running


def make_config(folder: Path) -> BooksConfig:
    """Return a minimal configuration. The follower reads only the network file."""
    unused = folder / "network.json"
    return BooksConfig(
        network=folder / "network.json",
        token=folder / "tokens" / "regulator.jwt",
        tls_key=unused,
        tls_certificate=unused,
        jwks=unused,
    )


@contextmanager
def run_follower(network: RunningNetwork, url: str) -> Iterator[subprocess.Popen]:
    """Run the follower in a separate process, and kill it on exit."""
    settings = (network.folder / "books/books.toml").read_text()
    config = network.folder / "books/follower.toml"
    config.write_text(settings.replace("sqlite:///books.sqlite", url))
    process = subprocess.Popen(tallystick_command("books", "follow", "--config", str(config)))
    try:
        yield process
        assert process.poll() is None
    finally:
        process.kill()
        process.wait()


def read_height(connection: Connection) -> int:
    return connection.scalar(select(GENERATIONS.c.height)) or 0


async def wait_for_height(database: Database, target_height: int) -> None:
    async def is_reached() -> bool:
        return await database.read(read_height) >= target_height

    await wait_until_async(is_reached, f"the follower did not reach block {target_height}")


async def pay_until_stopped(network: RunningNetwork, stop: asyncio.Event) -> tuple[int, int]:
    """Pay in batches of ten until `stop` is set. Return the number settled and the height of the
    last payment.
    """
    receiver, count, last_height = network.account("bank-b"), 0, 0
    async with network.wallet("bank-a") as bank:
        while not stop.is_set():
            outcomes = await asyncio.gather(*(bank.pay(receiver, "0.01", "USD") for _ in range(10)))
            count += len(outcomes)
            last_height = max(outcome.receipt.block.header.height for outcome in outcomes)
            await asyncio.sleep(0.2)  # paces the load
    return count, last_height


@pytest.mark.allow_lag
async def test_repeatedly_killed_follower_loses_nothing(
    network: RunningNetwork, tmp_path: Path
) -> None:
    database, rng = SqliteDatabase(tmp_path / "books.sqlite"), random.Random(7)
    await database.write(initialize_books, network.file.genesis)
    await asyncio.to_thread(network.fund, network.account("bank-a"), "1000.00")
    funded_height = read_status(network, "bank-a").height
    stop = asyncio.Event()
    pay_task = asyncio.create_task(pay_until_stopped(network, stop))
    for _ in range(KILL_COUNT):
        with run_follower(network, f"sqlite:///{database.path}"):
            await wait_for_height(database, await database.read(read_height) + 1)
            await asyncio.sleep(rng.uniform(0, 0.5))  # kill at a random moment
    stop.set()
    count, last_height = await pay_task
    with run_follower(network, f"sqlite:///{database.path}"):
        await wait_for_height(database, last_height)

    def verify_books(connection: Connection) -> int:
        tables, receipts = define_generation_tables(1), ReceiptBuilder(connection)
        verifier = Verifier(network.file.genesis)
        heights = list(connection.scalars(select(tables.blocks.c.height).order_by("height")))
        assert heights == list(range(len(heights)))
        settled = 0
        for position in connection.scalars(select(tables.payments.c.position)).all():
            verdict = verifier.receipt(receipts.build_receipt(decode_position(position)))
            assert verdict.ok, verdict
            settled += verdict.status is Status.SETTLED
        assert connection.scalar(select(func.sum(tables.blocks.c.transactions))) == settled
        is_later = tables.blocks.c.height > funded_height
        return connection.scalar(select(func.sum(tables.blocks.c.transactions)).where(is_later))

    assert await database.read(verify_books) == count
    await database.close()


async def test_standby_follower_replaces_a_frozen_one_and_hands_back(network, server) -> None:
    url = server.create_database()
    database, stop = open_database(url), asyncio.Event()
    await database.write(initialize_books, network.file.genesis)
    await database.write(create_lease_table)

    async def wait_for_progress() -> str:
        await wait_for_height(database, await database.read(read_height) + 2)
        return await database.read(lambda connection: connection.scalar(select(LEASES.c.holder)))

    with run_follower(network, url) as process:
        first = await wait_for_progress()
        standby = asyncio.create_task(follow(make_config(network.folder), database, stop))
        process.send_signal(signal.SIGSTOP)

        async def is_replaced() -> bool:
            return await wait_for_progress() != first

        await wait_until_async(is_replaced, "the standby did not take over")
        process.send_signal(signal.SIGCONT)
        await wait_for_progress()
        stop.set()
        await standby
        assert await wait_for_progress() == first
    blocks = define_generation_tables(1).blocks
    query = select(blocks.c.height).order_by("height")
    heights = await database.read(lambda connection: connection.scalars(query).all())
    assert heights == list(range(len(heights)))
    await database.close()


async def test_balances_are_reconciled_with_node_proofs(
    network: RunningNetwork, tmp_path: Path
) -> None:
    account = network.account("bank-c")
    await asyncio.to_thread(network.fund, account, "12.50")
    config = make_config(network.folder)
    connections = NodeConnections(config, network.file)
    proven = await connections.account(account)
    assert proven.minor == {"USD": 1250}
    assert (await connections.record(account)).block.header.height >= proven.height
    database, stop = SqliteDatabase(tmp_path / "books.sqlite"), asyncio.Event()
    follow_task = asyncio.create_task(follow(config, database, stop))
    books = Books(database, network.file.genesis)
    await wait_until_async((tmp_path / "books.sqlite").exists, "the follower has no database")
    await database.write(initialize_books, network.file.genesis)
    await wait_for_height(database, proven.height)
    await BalanceReconciler(books, connections).reconcile_once()
    assert await database.read(list_open_alerts_of_kind, BooksAlertKind.BALANCE) == {}
    sync_progress = await database.read(read_follower_progress)
    assert sync_progress is not None
    assert (sync_progress.agreed_height or 0) >= proven.height
    await database.write(
        lambda connection: connection.execute(
            update(define_generation_tables(1).entries).values(balance_minor=7)
        )
    )
    await BalanceReconciler(books, connections).reconcile_once()
    assert account.hex() in await database.read(list_open_alerts_of_kind, BooksAlertKind.BALANCE)
    stop.set()
    await follow_task
    await connections.close()
    await database.close()


async def test_monitor_reports_only_stopped_validator(
    network: RunningNetwork, tmp_path: Path
) -> None:
    database = SqliteDatabase(tmp_path / "books.sqlite")
    await database.write(initialize_books, network.file.genesis)
    books, bank = Books(database, network.file.genesis), Viewer("a bank", participant=1)
    statuses = HttpStatusSource(make_config(network.folder), network.file)
    monitor = NodeMonitor(database, statuses)
    await monitor.poll_once()
    assert [member.is_up for member in await books.run_query(list_validator_statuses, bank)] == [
        True
    ] * 4
    stopped_name = network.running[-1]
    await asyncio.to_thread(network.stop_node, stopped_name)
    await monitor.poll_once()
    await asyncio.to_thread(network.start_node, stopped_name)
    down = [
        member
        for member in await books.run_query(list_validator_statuses, bank)
        if not member.is_up
    ]
    assert [(member.name, member.state) for member in down] == [(stopped_name, MemberState.SILENT)]
    assert down[0].sentence
    await statuses.close()
    await database.close()


async def test_follower_reports_config_errors_at_startup(
    network: RunningNetwork, tmp_path: Path
) -> None:
    config, stop = make_config(network.folder), asyncio.Event()
    (tmp_path / "empty").write_text("\n")
    database = SqliteDatabase(tmp_path / "other.sqlite")
    await database.write(initialize_books, make_test_genesis())
    for bad_config, message in (
        (replace(config, token=tmp_path / "empty"), "does not contain a token"),
        (replace(config, token=tmp_path / "none"), "cannot read the token"),
        (replace(config, follow=("bank-x",)), "unknown nodes in `follow`: bank-x"),
        (replace(config, network=tmp_path / "none"), "No such file"),
        (config, "belongs to another network"),
    ):
        with pytest.raises(OperationalError, match=message):
            await follow(bad_config, database, stop)
    await database.close()
