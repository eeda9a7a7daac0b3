"""Fixtures for a wallet that reads from a books service, directly or through a tampering proxy."""

from collections.abc import AsyncIterator, Iterator
from functools import cache
from pathlib import Path

import pytest

from tallystick.network.transport.tls import spki_hash
from tallystick.wallet.client import Wallet
from tallystick.wallet.transport.endpoints import Timeouts
from tallystick.wallet.transport.network_file import EndpointEntry, NetworkFile
from tests.books.harness import BooksHarness
from tests.books.ledgers import (
    ALDER,
    BIRCH,
    CAP_MINOR,
    EverydayScenario,
    FakeLedger,
    build_everyday_scenario,
)
from tests.books.tampering_proxy import TamperingProxy, leave_unchanged


def build_network_file(harness, port=None):
    pin = spki_hash(harness.certificate.encode()).hex()
    books = EndpointEntry("books", f"https://127.0.0.1:{port or harness.edge.port}", pin)
    return NetworkFile("town", harness.fake_ledger.genesis, (), (), (books,))


SHORT_TIMEOUTS = Timeouts(pause_s=0.01, pause_s_max=0.02, unreachable_s=0.3)


@pytest.fixture(scope="module")
def day() -> EverydayScenario:
    return build_everyday_scenario()


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("lies")


@pytest.fixture(scope="module")
def harness(day: EverydayScenario, folder: Path) -> Iterator[BooksHarness]:
    with BooksHarness(folder, day.fake_ledger) as books:
        yield books


@pytest.fixture(scope="module")
def tampering_proxy(harness: BooksHarness, folder: Path) -> Iterator[TamperingProxy]:
    url = f"https://127.0.0.1:{harness.edge.port}"
    with TamperingProxy(url, folder / "books.crt", folder / "books.key") as proxy:
        yield proxy


@pytest.fixture
async def alice(
    harness: BooksHarness, tampering_proxy: TamperingProxy, day: EverydayScenario
) -> AsyncIterator[Wallet]:
    tampering_proxy.tamper = leave_unchanged
    network, token = build_network_file(harness, tampering_proxy.port), harness.bank(day.alice)
    async with Wallet(network, None, day.alice.account, token, timeouts=SHORT_TIMEOUTS) as wallet:
        yield wallet


@cache
def build_level_2_ledger() -> FakeLedger:
    """Return a ledger whose last block has one settled payment and one stopped by an AML rule."""
    fake_ledger = FakeLedger(level=1)
    alice, bob = fake_ledger.open(ALDER), fake_ledger.open(BIRCH)
    fake_ledger.seal(fake_ledger.make_issue(alice, 30_000_00))
    fake_ledger.upgrade_to(2)
    fake_ledger.seal(
        fake_ledger.make_transfer(alice, bob, 10_00),
        fake_ledger.make_transfer(alice, bob, CAP_MINOR + 1),
    )
    return fake_ledger
