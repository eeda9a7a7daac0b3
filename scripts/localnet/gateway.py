"""Runs a bank's ISO 20022 gateway as a process alongside a local network."""

import asyncio
import json
import signal
import tomllib
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from localnet.network import (
    BOOKS,
    ChildProcess,
    LocalNetwork,
    free_ports,
    tallystick,
)
from tallystick.network.transport.https_client import HttpsClient, pinned_tls_context
from tallystick.network.wire.ids import AccountId
from tallystick.services.books.config import load_config
from tallystick.services.books.processes import open_books
from tallystick.services.books.projection.table_generations import initialize_books
from tallystick.services.books.store.migration_runner import migrate
from tallystick.services.iso.config import load_config as load_hub
from tallystick.services.iso.interbank.commands import open_gateway_admin
from tallystick.services.personal_data.payee_directory import add
from tallystick.services.personal_data.payee_entry import payee_of
from tallystick.services.personal_data.tables import bind
from tallystick.services.personal_data.vault import open_vault
from tallystick.wallet.blocking import BlockingWallet
from tallystick.wallet.core.tx_builder import Terms
from tallystick.wallet.keys.signers import LocalSigner
from tallystick.wallet.transport.network_file import NetworkFile

BICS: Mapping[str, str] = {
    "bank-a": "BANKDEFF",
    "bank-b": "BANKFRPP",
    "bank-c": "BANKITMM",
    "bank-d": "BANKESMM",
}
"""The BICs of the banks in a local network."""


@dataclass(slots=True)
class LocalHub:
    """One bank's ISO 20022 gateway, with its own store and a books service that indexes the ledger
    into that store.
    """

    network: LocalNetwork
    bank: str = "bank-a"
    passes: bool = True
    """Whether messages are forwarded to the payee's bank before their payments are ordered. If
    False, no books service runs either.
    """
    process: ChildProcess | None = None
    following: ChildProcess | None = None
    port: int = 0

    @property
    def folder(self) -> Path:
        return self.network.folder / "hubs" / self.bank

    @property
    def config(self) -> Path:
        return self.folder / "iso.toml"

    @property
    def books(self) -> Path:
        return self.folder / "books.toml"

    def place(self, name: str) -> Path:
        """Return the path of the message directory `in`, `out` or `received`."""
        return self.folder / "messages" / name

    def make(self) -> None:
        """Write the gateway's configuration and descriptor, and add the banks' BICs to its payee
        directory.
        """
        self.folder.mkdir(parents=True)
        self.port = self.port or free_ports(1, first=12_000 + 10 * list(BICS).index(self.bank))
        net = self.network.folder
        books = tomllib.loads((net / BOOKS / "books.toml").read_text())
        for name in ("network", "token", "jwks", "tls_key", "tls_certificate"):
            books[name] = str(net / BOOKS / books[name])
        self.books.write_text(_toml(books))
        said = {
            "books": "books.toml",
            "keystore": str(net / "wallets" / f"{self.bank}.keystore.json"),
            "password": str(net / "wallets" / f"{self.bank}.password"),
            "token": str(net / "tokens" / f"{self.bank}.jwt"),
            "bic": BICS[self.bank],
            "listen": f"127.0.0.1:{self.port}",
            "hand_over": self.passes,
            "entries": "bank" if self.passes else "none",
        }
        self.config.write_text(_toml(said))
        asyncio.run(self._prepare())

    async def _prepare(self) -> None:
        config = load_config(self.books)
        vault, database = open_vault(config, self.books), open_books(config, self.books)
        genesis = NetworkFile.load(self.network.folder).genesis
        terms = Terms.of(genesis)
        numbers = {each.name: each.id for each in genesis.participants}
        banks = [
            payee_of(name, terms.root_account(numbers[name]), bic=bic)
            for name, bic in BICS.items()
            if name in numbers
        ]
        try:
            await database.keep(initialize_books, genesis)
            await database.keep(migrate)
            await database.keep(bind, vault)
            await database.keep(add, vault, int(numbers[self.bank]), banks, [], "localnet", 1)
        finally:
            await database.close()
            vault.close()
        if self.passes:
            async with open_gateway_admin(load_hub(self.config)) as desk:
                await desk.make_card(f"https://127.0.0.1:{self.port}", new_keys=False, add_to=None)

    def know(self, other: "LocalHub") -> None:
        """Make this gateway trust another gateway's descriptor."""

        async def known() -> None:
            async with open_gateway_admin(load_hub(self.config)) as desk:
                await desk.know(load_hub(other.config).card)

        asyncio.run(known())

    def start(self) -> None:
        """Start the gateway and wait until it accepts messages."""
        log = self.folder / "hub.log"
        if self.passes and (self.following is None or not self.following.is_running):
            command = tallystick("books", "follow", "--config", str(self.books))
            self.following = ChildProcess.start("the books service", command, log)
        command = tallystick("iso", "run", "--config", str(self.config), "--json")
        self.process = ChildProcess.start("the ISO 20022 gateway", command, log, announces=True)
        self.process.wait_for_announcement()

    def kill(self, books: bool = False) -> None:
        """Kill the gateway with SIGKILL to simulate a power failure. With `books`, also kill its
        books service.
        """
        for each in (self.process, self.following if books else None):
            if each is not None:
                each.stop(signal.SIGKILL)

    def stop(self) -> None:
        for each in (self.process, self.following):
            if each is not None:
                each.stop()

    def hand_in(self, name: str, content: bytes) -> None:
        """Atomically write a file to the gateway's `in` directory."""
        unfinished = self.place("in") / f".{name}"
        unfinished.write_bytes(content)
        unfinished.rename(self.place("in") / name)

    def answers(self) -> list[Path]:
        return list(self.place("out").glob("*.xml"))

    def call(self, method: str, path: str, body: bytes | None = None) -> tuple[int, bytes]:
        """Send one HTTP request with the bank's token, and return the status and body."""
        context = pinned_tls_context(self.network.folder / BOOKS / "keys" / "tls.crt")
        client = HttpsClient("127.0.0.1", self.port, context, 30, self.network.token(self.bank))
        return client.request(method, path, body)


def _toml(values: Mapping[str, object]) -> str:
    """Format simple values as TOML, whose syntax for them is the same as JSON's."""
    return "".join(f"{name} = {json.dumps(value)}\n" for name, value in values.items())


def wallet_of(network: LocalNetwork, name: str) -> BlockingWallet:
    """Open a wallet for a participant's root account. The caller must close it."""
    wallets = network.folder / "wallets"
    password = (wallets / f"{name}.password").read_text().strip()
    signer = LocalSigner.from_keystore(wallets / f"{name}.keystore.json", password)
    return BlockingWallet.connect(
        NetworkFile.load(network.folder), signer, None, network.token(name)
    )


def own_account(network: LocalNetwork, name: str) -> AccountId:
    genesis = NetworkFile.load(network.folder).genesis
    number = next(each.id for each in genesis.participants if each.name == name)
    return Terms.of(genesis).root_account(number)
