"""Runs one real validator, and optionally its observer, in this process with LevelDB, TLS and
single-node PBFT.

The network is created as by `tallystick network init`, on ports chosen by the operating system.
"""

import asyncio
import json
import threading
import time
from collections.abc import Callable, Coroutine
from dataclasses import replace
from pathlib import Path
from typing import Any, Self, TypeVar

from coincurve import PrivateKey

from localnet.waiting import TIMEOUT_S
from tallystick.deploy.local_network.network_init import (
    DEFAULT_PARAMETERS,
    NetworkPlan,
    create_network,
)
from tallystick.network.wire.genesis import Parameters, account_id
from tallystick.network.wire.ids import AccountId, ParticipantId
from tallystick.network.wire.transactions import Issue
from tallystick.network.wire.transactions.codec import encode
from tallystick.node.api.dependencies import Network
from tallystick.node.composition import Composed, compose_node, compose_observer
from tallystick.node.config import NodeConfig, load_config
from tallystick.wallet.keys import keystore
from tests.security.bad_inputs import Target, sign_digest
from tests.security.raw_client import RawHttpsClient

T = TypeVar("T")


class RealNetwork:
    """Context manager for a network with one running validator and the participants central-bank,
    bank-a and bank-b.
    """

    def __init__(self, folder: Path, parameters: Parameters = DEFAULT_PARAMETERS) -> None:
        self.folder = folder
        plan = NetworkPlan(folder, members=1, banks=2, parameters=parameters)
        founded = create_network(plan, time.time_ns() // 1_000_000)
        self.network = Network(founded.genesis)
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever)
        self._running: list[Composed] = []

    def __enter__(self) -> Self:
        self._thread.start()
        config = load_config(self.folder / "nodes" / "bank-a" / "node.toml")
        self.member = self.start(compose_node, replace(config, api_port=0, peer_port=0))
        self.edge = self.create_client(self.member)
        return self

    def __exit__(self, *_: object) -> None:
        for composed in reversed(self._running):
            self.stop(composed)
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()

    def start(self, compose: Callable[[NodeConfig], Composed], config: NodeConfig) -> Composed:
        async def start_parts() -> Composed:
            composed = compose(config)
            for part in composed.components:
                await part.start()
            return composed

        composed = self.run_coroutine(start_parts())
        self._running.append(composed)
        return composed

    def stop(self, composed: Composed) -> None:
        async def stop_parts() -> None:
            for part in reversed(composed.components):
                await part.stop()

        self._running.remove(composed)
        self.run_coroutine(stop_parts())

    def start_observer(self) -> RawHttpsClient:
        """Start the regulator's observer, which connects to the validator."""
        config = load_config(self.folder / "observers" / "regulator" / "node.toml")
        peer = replace(config.peers[0], port=self.member.connections.port)
        return self.create_client(
            self.start(compose_observer, replace(config, api_port=0, peers=(peer,)))
        )

    def create_client(self, composed: Composed) -> RawHttpsClient:
        pem = composed.config.tls_certificate.read_text()
        return RawHttpsClient("127.0.0.1", composed.api.port, pem)

    def run_coroutine(self, work: Coroutine[Any, Any, T]) -> T:
        return asyncio.run_coroutine_threadsafe(work, self._loop).result(TIMEOUT_S)

    def token(self, name: str) -> str:
        return (self.folder / "tokens" / f"{name}.jwt").read_text()

    def root_account(self, participant: int) -> AccountId:
        return account_id(self.network.chain, ParticipantId(participant), 0)

    def key(self, name: str) -> PrivateKey:
        wallets = self.folder / "wallets"
        document = json.loads((wallets / f"{name}.keystore.json").read_text())
        return PrivateKey(keystore.decrypt(document, (wallets / f"{name}.password").read_text()))

    def build_target(self) -> Target:
        """Return a target in which bank A pays bank B."""
        return Target(
            edge=self.edge,
            token=self.token("bank-a"),
            chain=self.network.chain,
            digest=self.network.digest,
            payer=self.root_account(2),
            payer_key=self.key("bank-a"),
            creditor=self.root_account(3),
            foreign=self.root_account(3),
            foreign_key=self.key("bank-b"),
            now_ms=time.time_ns() // 1_000_000,
            max_validity_ms=self.network.genesis.parameters.max_validity_ms,
        )

    def build_issue(self, amount_minor: int, number: int = 1) -> bytes:
        """Return a signed transaction in which the central bank issues funds to bank A's root
        account.
        """
        validity_ms = self.network.genesis.parameters.max_validity_ms
        until_ms = time.time_ns() // 1_000_000 + min(60_000, validity_ms // 2)
        draft = Issue(
            self.network.chain,
            0,
            self.root_account(1),
            number.to_bytes(32, "big"),  # type: ignore[arg-type]
            until_ms,
            bytes(32),
            self.root_account(2),
            "USD",
            amount_minor,
        )
        witness = sign_digest(self.network.digest(draft), self.key("central-bank"))
        return encode(replace_witnesses(draft, witness))


def replace_witnesses(draft: Issue, *witnesses: Any) -> Issue:
    from msgspec.structs import replace as replaced

    return replaced(draft, witnesses=witnesses)
