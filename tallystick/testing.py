"""For tests of apps: four real nodes in this process, on loopback, with real TLS, LevelDB and consensus.

    pytest_plugins = ["tallystick.testing"]          # in conftest.py

    def test_rent_is_paid(tallystick_network):       # in a test
        with tallystick_network.blocking_wallet("bank-a") as bank:
            tallystick_network.fund(bank.account, "100.00", "USD")
            outcome = bank.pay(tallystick_network.account("bank-b"), "12.50", "USD")
            assert isinstance(outcome, Settled)

Nothing is mocked, so what passes here is what a network does. Participants: central-bank (issues USD and EUR), bank-a … bank-d,
each with its root account (tier 3), which is empty at first. One network serves the whole test session; `running_network` makes one of
your own. Once it is there, it settles.
"""

import asyncio
import itertools
import logging
import os
import socket
import threading
import time
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeVar

import pytest

from tallystick.cli.bootstrap import tokens
from tallystick.cli.bootstrap.network_init import USUAL_PARAMETERS, NetworkPlan, found
from tallystick.contracts.protocol_levels import NEWEST
from tallystick.network.wire.errors import present
from tallystick.network.wire.genesis import EngineName, Parameters
from tallystick.network.wire.ids import AccountId
from tallystick.node.composition import AssembledNode, compose_node, compose_observer
from tallystick.node.config import NodeConfig, load_config
from tallystick.server.auth.tokens import Scope
from tallystick.wallet.argument_checks import account_from
from tallystick.wallet.blocking import BlockingWallet
from tallystick.wallet.client import Wallet
from tallystick.wallet.core.outcomes import Outcome, Settled
from tallystick.wallet.core.tx_builder import Terms
from tallystick.wallet.keys.signers import LocalSigner, Signer
from tallystick.wallet.reads.protocol_level import CATCH_UP_S
from tallystick.wallet.transport.network_file import NetworkFile

if TYPE_CHECKING:
    from tallystick.services.books.embedded import RunningBooks
    from tallystick.wallet.transport.connection import Connecting

T = TypeVar("T")

MEMBERS = 4
START_S_MAX = 120.0
"""Until a node stands, and until all have their first block; both take less than a second on a quiet machine."""

PORTS = range(20_000, 32_000)
"""Below the range from which operating systems pick ports for outgoing connections."""
_LOOKED_AT = itertools.count(time.time_ns() // 1_000)
"""Counts the ports that were given out or found taken. It begins anywhere, so that two sessions seldom meet."""


class RunningNetwork:
    """A network folder and its nodes, which run on a thread of their own."""

    def __init__(
        self,
        folder: Path,
        members: int = MEMBERS,
        engine: EngineName = "pbft",
        parameters: Parameters = USUAL_PARAMETERS,
    ) -> None:
        """Found the network in `folder`, which must be empty or absent."""
        self.folder = folder
        base_port = free_base_port(2 * members + 3)
        self.plan = NetworkPlan(
            folder, members=members, base_port=base_port, engine=engine, parameters=parameters
        )
        found(self.plan, time.time_ns() // 1_000_000)
        self.file = NetworkFile.load(folder)
        self._nodes: dict[str, AssembledNode] = {}
        self._books: RunningBooks | None = None
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, name="nodes", daemon=True)

    @property
    def genesis_file(self) -> Path:
        """What receipts are verified against."""
        return self.folder / "genesis.json"

    @property
    def running(self) -> tuple[str, ...]:
        """Names of the nodes that run."""
        return tuple(self._nodes)

    def wallet(
        self,
        participant: str,
        account: AccountId | str | None = None,
        signer: Signer | None = None,
    ) -> "Connecting[Wallet]":
        """`async with network.wallet("bank-a") as wallet`, or await it and close it. With the `account` and `signer` of a customer: his."""
        signer, token = signer or self.signer(participant), self.token(participant)
        return Wallet.connect(self.file, signer, account, token)

    def blocking_wallet(
        self,
        participant: str,
        account: AccountId | str | None = None,
        signer: Signer | None = None,
    ) -> BlockingWallet:
        """`with network.blocking_wallet("bank-a") as wallet`, outside an event loop."""
        signer, token = signer or self.signer(participant), self.token(participant)
        return BlockingWallet.connect(self.file, signer, account, token)

    def fund(self, account: AccountId | str, amount: str, asset: str = "USD") -> None:
        """Give an account money: its issuer creates it. Returns when it is there. Usable in every kind of test."""
        issuers = {each.code: each.issuer for each in self.file.genesis.assets}
        names = {each.id: each.name for each in self.file.genesis.participants}

        async def issue(issuer: str) -> Outcome:
            async with self.wallet(issuer) as mint:
                return await mint.issue(account, amount, asset)

        if asset not in issuers:
            raise ValueError(
                f"asset {asset!r} is not on this network (it has {', '.join(issuers)})"
            )
        self._known(self._expect(self._wait(issue(names[issuers[asset]]))))

    def open_account(self, participant: str, signer: Signer, tier: int = 1) -> AccountId:
        """Open a customer's account at a participant, for the customer's key, and return its id. `tier` 0 may pay little or nothing."""

        async def opened() -> Outcome:
            async with self.wallet(participant) as bank:
                return await bank.open_account([signer.key], tier=tier)

        outcome = self._known(self._expect(self._wait(opened())))
        return present(outcome.opened, "an account without an id")

    def _known(self, outcome: Settled) -> Settled:
        """Return the outcome once every node that runs has it, and the books, if they run: a test may ask any of them in its next line."""
        self._wait(self._come_to(outcome.receipt.outcome.height))
        if self._books is not None:
            self._wait(self._books.come_to(outcome.receipt.outcome.height))
        return outcome

    @staticmethod
    def _expect(outcome: Outcome) -> Settled:
        if not isinstance(outcome, Settled):
            raise ValueError(str(outcome))
        return outcome

    def raise_level(self, level: int = NEWEST) -> None:
        """Raise the network to this level: limits can be changed from level 2 on, and payments may wait for a person from level 3 on."""

        async def raised() -> Outcome | None:
            async with self.wallet("central-bank") as governor:
                following = (await governor.level()).level + 1
                if following > level:
                    return None
                return await governor.raise_level(await governor.ready(following))

        while (outcome := self._wait(raised())) is not None:
            self._known(self._expect(outcome))

    def signer(self, participant: str) -> LocalSigner:
        """The key of a participant's root account."""
        wallets = self.folder / "wallets"
        password = (wallets / f"{participant}.password").read_text("utf-8").rstrip("\n")
        return LocalSigner.from_keystore(wallets / f"{participant}.keystore.json", password)

    def token(self, participant: str) -> str:
        """A bearer token for any node's API; "regulator" has one that reads everything."""
        return (self.folder / "tokens" / f"{participant}.jwt").read_text("utf-8").strip()

    def account_token(self, participant: str, account: AccountId | str) -> str:
        """Issue a token that can pay from and read one account of a participant, for one day."""
        genesis, bound = self.file.genesis, account_from(account).hex()
        bank = next(each.id for each in genesis.participants if each.name == participant)
        scopes = frozenset({Scope.SUBMIT, Scope.READ_ACCOUNTS})
        key, expires_s = tokens.load_issuer(self.folder / "tokens"), int(time.time()) + 86_400
        return tokens.issue(key, Terms.of(genesis).chain, bound, scopes, bank, expires_s, [bound])

    def account(self, participant: str) -> AccountId:
        """A participant's root account."""
        entry = next(each for each in self.file.genesis.participants if each.name == participant)
        return Terms.of(self.file.genesis).root_account(entry.id)

    def node(self, name: str) -> AssembledNode:
        """The parts of a node that runs, to look at."""
        return self._nodes[name]

    def stop_node(self, name: str) -> None:
        """Stop one member in order; its disk stays. A network of four goes on with three."""
        composed = self._nodes.pop(name)

        async def stop() -> None:
            for part in reversed(composed.parts):
                await part.stop()

        self._wait(stop())

    def start_node(self, name: str) -> None:
        """Start a member, or start it again; it catches up by itself."""
        self._start(name, compose_node, self.folder / "nodes" / name / "node.toml")

    def start_observer(self, name: str = "regulator") -> None:
        """Start the read-only node that re-executes everything."""
        self._start(name, compose_observer, self.folder / "observers" / name / "node.toml")

    def start_books(self) -> None:
        """Start the books, for `history`, `statement` and `incoming`. Needs the extra "books"."""
        from tallystick.services.books.embedded import start_books

        if self._books is None:
            self._books = self._wait(start_books(self.folder / "books" / "books.toml"))

    def start(self) -> None:
        """Start every member, and wait until they have agreed on a block: from then on the network settles."""
        self._thread.start()
        for path in sorted((self.folder / "nodes").iterdir()):
            self.start_node(path.name)
        self._wait(self._first_block())

    async def _first_block(self) -> None:
        async with asyncio.timeout(START_S_MAX):
            while not all(node.driver.status().height for node in self._nodes.values()):  # noqa: ASYNC110  # nodes raise no event
                await asyncio.sleep(0.01)

    async def _come_to(self, height: int) -> None:
        """Wait until the nodes that run are at this height. One that a test has cut off or halted is left behind after `CATCH_UP_S`."""
        with suppress(TimeoutError):
            async with asyncio.timeout(CATCH_UP_S):
                while any(node.driver.status().height < height for node in self._nodes.values()):  # noqa: ASYNC110  # nodes raise no event
                    await asyncio.sleep(0.005)

    def close(self) -> None:
        """Stop everything that runs."""
        if self._books is not None:
            self._wait(self._books.stop())
        for name in self.running:
            self.stop_node(name)
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join(START_S_MAX)
        self._loop.close()

    def _start(
        self, name: str, compose: Callable[[NodeConfig], AssembledNode], config: Path
    ) -> None:
        async def begin() -> AssembledNode:
            composed = compose(load_config(config))
            for part in composed.parts:
                await part.start()
            return composed

        self._nodes[name] = self._wait(begin())

    def _wait(self, work: Coroutine[Any, Any, T]) -> T:
        return asyncio.run_coroutine_threadsafe(work, self._loop).result(2 * START_S_MAX)


@contextmanager
def running_network(
    folder: Path,
    members: int = MEMBERS,
    engine: EngineName = "pbft",
    parameters: Parameters = USUAL_PARAMETERS,
) -> Iterator[RunningNetwork]:
    """A network of one's own, stopped at the end. `folder` must be empty or absent.

    A payment that waits lapses when the window of its deadline is over, up to a minute later: `Parameters(window_ms=1_000)` saves that time.
    """
    _quiet()
    network = RunningNetwork(folder, members, engine, parameters)
    try:
        network.start()
        yield network
    finally:
        network.close()


def _quiet() -> None:
    """Nodes log errors alone, unless the tests have chosen otherwise: while they start, each warns that others are not there yet."""
    import structlog

    if not structlog.is_configured():
        structlog.configure(wrapper_class=structlog.make_filtering_bound_logger(logging.ERROR))


@pytest.fixture(scope="session")
def tallystick_network(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningNetwork]:
    """Four real nodes, shared by the session's tests: use ids and accounts of your own."""
    with running_network(tmp_path_factory.mktemp("tallystick") / "network") as network:
        yield network


def free_base_port(count: int) -> int:
    """Return the first of `count` neighbouring ports that are free just now.

    They may be bound much later, as those of books are. So each call goes on behind the ports of the one before, and each worker of
    pytest-xdist has a part of `PORTS` to itself.
    """
    ports = _own_ports()
    for _ in range(len(ports)):
        row = [ports[next(_LOOKED_AT) % len(ports)] for _ in range(count)]
        if row[-1] - row[0] == count - 1 and all(map(_is_free, row)):
            return row[0]
    raise OSError(f"no {count} neighbouring ports are free in {ports.start} … {ports.stop}")


def _own_ports() -> range:
    """Return this worker's part of `PORTS`; all of them without pytest-xdist."""
    workers = int(os.environ.get("PYTEST_XDIST_WORKER_COUNT", "1"))
    name = os.environ.get("PYTEST_XDIST_WORKER", "")
    worker = int("0" + "".join(filter(str.isdecimal, name))) % workers
    size = len(PORTS) // workers
    return PORTS[worker * size : (worker + 1) * size]


def _is_free(port: int) -> bool:
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind(("127.0.0.1", port))
        except OSError:
            return False
    return True
