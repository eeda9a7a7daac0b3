"""The books service survives database server failures under load, with no acknowledged write lost
or duplicated.
"""

import asyncio
import os
import signal
import socket
import ssl
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
import trustme
from sqlalchemy import Connection, inspect, select

from localnet.network import wait_until
from servers import patroni
from servers.patroni import PatroniCluster
from servers.server_folder import ServerDirectory
from tallystick.services.books.config import load_config
from tallystick.services.books.database import Database, SqliteDatabase, open_database
from tallystick.services.books.store.tables import REFERENCES
from tallystick.services.books.sync.block_follower import follow
from tallystick.services.books.tables import GENERATIONS, tables_of
from tallystick.services.db.postgres_hosts import connect
from tallystick.testing import RunningNetwork, free_base_port, running_network
from tests.books.process import BooksProcess
from tests.services.bank import QUIET_S, Bank

HEIGHT = "select height from generations where state = 'current'"


@pytest.fixture(scope="module")
def trio(kept: Callable[[str], ServerDirectory]) -> Iterator[PatroniCluster]:
    folder, port = kept("postgres"), free_base_port(patroni.PORTS)
    patroni.start(folder, port)
    yield PatroniCluster(folder, port)
    patroni.stop(folder)


@pytest.fixture
def network(tmp_path: Path, trio: PatroniCluster) -> Iterator[RunningNetwork]:
    """A network whose books service uses the three-server Patroni cluster."""
    with running_network(tmp_path / "network") as running:
        running.fund(running.account("bank-a"), "1000.00")
        config = running.folder / "books" / "books.toml"
        sqlite = 'database = "sqlite:///books.sqlite"'
        assert sqlite in config.read_text()
        urls = f'database = "{trio.url("tallystick", "read-write")}"\nreplica = "{trio.url("tallystick", "prefer-standby")}"'
        config.write_text(config.read_text().replace(sqlite, urls) + 'webhooks = ["127.0.0.1"]\n')
        yield running


@pytest.fixture
def certificate(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> ssl.SSLContext:
    """A TLS context for a local server, trusted by all processes started from now on."""
    authority, context = trustme.CA(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.cert_pem.write_to_path(str(tmp_path / "authority.pem"))
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "authority.pem"))
    authority.issue_cert("127.0.0.1").configure_cert(context)
    return context


async def test_the_books_find_the_server_that_they_want(trio: PatroniCluster) -> None:
    ports = {server.name: server.port for server in trio.servers()}
    for wanted, is_primary in (("read-write", True), ("prefer-standby", False), ("standby", False)):
        connection = await connect(trio.url("tallystick", wanted), "any", {})
        port = await connection.fetchval("select inet_server_port()")
        assert (port == ports[trio.primary()]) == is_primary
        line = connection._transport.get_extra_info("socket")
        # The books service detects an unresponsive machine within ten seconds.
        assert line.getsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT) == 10_000
        await connection.close()


async def test_machines_die_and_the_books_go_on(
    network: RunningNetwork, trio: PatroniCluster, certificate: ssl.SSLContext, tmp_path: Path
) -> None:
    with BooksProcess(network):
        bank = Bank(network, certificate)
        living = asyncio.create_task(bank.live())
        await progress(bank, living)
        await asyncio.to_thread(crash_ahead, trio)
        await progress(bank, living)
        await asyncio.to_thread(patroni.crash, "replica", trio.kept)  # the last replica
        await progress(bank, living)
        await asyncio.to_thread(patroni.start, trio.kept)
        await asyncio.to_thread(patroni.crash, patroni.STORE, trio.kept)
        await progress(bank, living)
        bank.stopping = True
        await living
        assert bank.heard == [*bank.paid]
        assert bank.older == []
        for name in network.running[:2]:  # two of four cannot produce blocks
            await asyncio.to_thread(network.stop_node, name)
        await check_whole(network, bank, tmp_path / "others.sqlite")


async def check_whole(network: RunningNetwork, bank: Bank, others: Path) -> None:
    """Assert that the database has every reference, and the same rows as one that indexed the
    network without failures.
    """
    config = load_config(network.folder / "books" / "books.toml")
    ours, peaceful, stop = open_database(config.database), SqliteDatabase(others), asyncio.Event()
    following = asyncio.create_task(follow(config, peaceful, stop))
    await same_height(ours, peaceful, max(bank.paid.values()))
    assert await ours.read(rows) == await peaceful.read(rows)
    noted = await ours.read(lambda connection: list(connection.scalars(select(REFERENCES.c.id))))
    assert {id_.hex() for id_ in noted} == bank.paid.keys()
    stop.set()
    await following
    await ours.close()
    await peaceful.close()


def crash_ahead(trio: PatroniCluster) -> None:
    """Kill the primary while it has blocks that no replica has received."""
    primary = next(each for each in trio.servers() if each.name == trio.primary())
    replicas = [each for each in trio.servers() if each != primary]
    receiving = [int(each.sql("select pid from pg_stat_wal_receiver")) for each in replicas]
    for pid in receiving:
        os.kill(pid, signal.SIGSTOP)
    known = max(int(each.sql(HEIGHT, "books")) for each in replicas)
    wait_until(lambda: int(primary.sql(HEIGHT, "books")) > known + 2, "no blocks are written")
    patroni.crash("primary", trio.kept)
    for pid in receiving:
        os.kill(pid, signal.SIGTERM)  # it exits before reading its buffered data
        os.kill(pid, signal.SIGCONT)


async def progress(bank: Bank, living: asyncio.Task[None]) -> None:
    """Wait until payments made after this call have their references stored."""
    made = len(bank.paid)
    async with asyncio.timeout(QUIET_S):
        while len(bank.confirmed) < made + 3:
            if living.done():
                living.result()
            await asyncio.sleep(0.05)


async def same_height(one: Database, other: Database, least: int) -> None:
    """Wait until both databases have reached the last block."""
    async with asyncio.timeout(QUIET_S):
        while True:
            heights = [await each.read(height) for each in (one, other)]
            if heights[0] == heights[1] >= least:
                return
            await asyncio.sleep(0.1)


def height(connection: Connection) -> int:
    if not inspect(connection).has_table(GENERATIONS.name):
        return -1
    return connection.scalar(select(GENERATIONS.c.height)) or 0


def rows(connection: Connection) -> dict[str, list[tuple[object, ...]]]:
    """Return all rows derived from the ledger, by table."""
    return {
        name: sorted((tuple(row) for row in connection.execute(select(table))), key=repr)
        for name, table in tables_of(1).metadata.tables.items()
    }
