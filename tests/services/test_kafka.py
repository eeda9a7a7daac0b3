"""Tests a relay process against a real Kafka broker while the books database grows."""

import asyncio
import json
import os
import re
import signal
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from itertools import pairwise
from pathlib import Path
from random import Random
from time import sleep

import msgspec
import pytest

from localnet.network import wait_until
from servers.kafka import Broker, start_broker
from servers.server_folder import ServerDirectory
from tallystick.network.wire.genesis import genesis_to_json
from tallystick.services.books.cursor import Place, parse_place
from tallystick.services.books.database import open_database
from tallystick.services.books.projection.block_writer import BlockWriter
from tallystick.services.books.projection.table_generations import initialize_books
from tallystick.services.books.read_snapshot import Books
from tallystick.services.relay.event_reader import EventFilter, events_after
from tallystick.testing import free_base_port
from tests.books.ledgers import Town, random_town
from tests.books.process import ended, started

MANUAL = Path(__file__).parents[2] / "docs/guides/kafka.md"
BLOCKS = 120
Start = Callable[..., subprocess.Popen[str]]


@dataclass
class GrowingBooks:
    """A books service directory whose database indexes a test ledger's blocks one at a time."""

    folder: Path
    town: Town = field(default_factory=lambda: random_town(5, BLOCKS, payments=60, customers=20))
    is_full: bool = False

    def __post_init__(self) -> None:
        (self.folder / "genesis.json").write_bytes(genesis_to_json(self.town.genesis))
        node = {"name": "node-0", "url": "https://127.0.0.1:1", "tls_key_hash": "00" * 32}
        network = {"name": "town", "genesis": "genesis.json", "endpoints": [node]}
        (self.folder / "network.json").write_text(json.dumps(network))
        files = ("token", "tls_key", "tls_certificate", "jwks")
        lines = ['network = "network.json"', *(f'{each} = "none"' for each in files)]
        self.file = self.folder / "books.toml"
        self.file.write_text("\n".join(lines))
        self.url = f"sqlite:///{self.folder / 'books.sqlite'}"

    def fill(self, pause_s: float = 0.0) -> None:
        """Index every block, pausing after each. Do nothing if they are already indexed."""
        if self.is_full:
            return
        self.is_full = True

        async def fill() -> None:
            database, writer = open_database(self.url), BlockWriter()
            await database.write(initialize_books, self.town.genesis)
            for block in self.town.blocks:
                await database.write(writer.write, [block])
                await asyncio.sleep(pause_s)
            await database.close()

        asyncio.run(fill())

    def events(self) -> dict[str, object]:
        """Return every event in the books database, keyed by id."""

        async def read() -> dict[str, object]:
            database = open_database(self.url)
            books = Books(database, self.town.genesis)
            found = await books.ask(events_after, EventFilter(None, False), Place(0, 0), 1_000_000)
            await database.close()
            return {
                each.id: msgspec.json.decode(msgspec.json.encode(each.entry))
                for each in found.events
            }

        return asyncio.run(read())


@pytest.fixture(scope="module")
def broker(kept: Callable[[str], ServerDirectory]) -> Broker:
    return start_broker(kept("kafka"), free_base_port(3))


@pytest.fixture(scope="module")
def books(tmp_path_factory: pytest.TempPathFactory) -> GrowingBooks:
    return GrowingBooks(tmp_path_factory.mktemp("books"))


@pytest.fixture
def relay() -> Iterator[Start]:
    """`relay(settings, …)` starts a relay process. All of them are stopped after the test."""
    running: list[subprocess.Popen[str]] = []

    def start(settings: Path, *words: str) -> subprocess.Popen[str]:
        running.append(started("relay", "run", "--config", str(settings), *words))
        return running[-1]

    yield start
    for each in running:
        ended(each)


def crash(broker: Broker) -> None:
    for _, pid in broker.kept.processes():
        os.kill(pid, signal.SIGKILL)
    wait_until(lambda: not broker.kept.running(), "Kafka does not end")


def test_whoever_is_killed_under_load_every_entry_is_in_the_topic_once_and_in_order(
    broker: Broker, books: GrowingBooks, relay: Start
) -> None:
    settings = broker.relay_settings(books.folder, books.file, 'listen = ""')
    growing = threading.Thread(target=books.fill, args=(0.1,))
    growing.start()
    draw = Random(1)
    for number in range(5):
        running = relay(settings)
        sleep(draw.uniform(0.5, 2.5))  # crash at a random moment
        if number in (1, 3):
            crash(broker)
            start_broker(broker.kept)
            sleep(draw.uniform(0.0, 2.0))
        running.kill()
        running.wait()
    growing.join()
    assert relay(settings, "--once").wait() == 0

    events = asyncio.run(broker.events())
    expected = books.events()
    assert len(events) == len(expected) > 3_000
    assert {str(each.get_id()): each.get_data() for each in events} == expected
    places: dict[str, list[Place]] = {}
    for each in events:
        entry = each.get_data()
        places.setdefault(entry["account"], []).append(parse_place(entry["place"]))
    assert all(one <= other for own in places.values() for one, other in pairwise(own))


def test_relays_sign_in_over_tls_and_of_two_only_one_goes_on(
    broker: Broker, books: GrowingBooks, relay: Start
) -> None:
    settings = broker.relay_settings(
        books.folder, books.file, 'listen = ""', 'topic = "secured"', *broker.secure_settings
    )
    books.fill()
    both = [relay(settings), relay(settings)]
    wait_until(lambda: any(each.poll() is not None for each in both), "both relays run", 120.0)
    assert [each.poll() for each in both if each.poll() is not None] == [70]
    assert relay(settings, "--once").wait() == 0
    assert len(asyncio.run(broker.events("secured"))) == len(books.events())


def test_the_consumer_in_the_manual_reads_every_event(
    broker: Broker, books: GrowingBooks, relay: Start
) -> None:
    books.fill()
    settings = broker.relay_settings(books.folder, books.file, 'listen = ""')
    assert relay(settings, "--once").wait() == 0
    found = re.search(r"<!-- events: .*? -->\n```python\n(.*?)```", MANUAL.read_text(), re.DOTALL)
    assert found is not None
    script = found[1].replace("127.0.0.1:9092", broker.address)
    expected = books.events()
    reader = subprocess.Popen([sys.executable, "-c", script], stdout=subprocess.PIPE, text=True)
    assert reader.stdout is not None
    lines = [reader.stdout.readline().split() for _ in expected]
    reader.kill()
    reader.wait()
    assert {line[0] for line in lines} == set(expected)
