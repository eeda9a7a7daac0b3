"""Runs a bank's ISO 20022 gateway as a process alongside a local network."""

import asyncio
import signal
import tomllib
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path

from localnet.bulk_client import TransactionFactory, load_root_signer
from localnet.network import (
    BOOKS,
    ChildProcess,
    LocalNetwork,
    find_free_ports,
    get_first_port,
    tallystick_command,
)
from localnet.waiting import TIMEOUT_S
from tallystick.deploy.sandbox.founding import format_toml
from tallystick.network.transport.https_client import HttpsClient, pinned_tls_context
from tallystick.network.wire.ids import AccountId, ParticipantId
from tallystick.services.database.generations.table_generations import initialize_books
from tallystick.services.database.migration_runner import migrate
from tallystick.services.iso.commands import open_gateway_admin
from tallystick.services.iso.config import load_config as load_hub
from tallystick.services.personal_data.payee_directory import add_payees
from tallystick.services.personal_data.payee_entry import build_payee
from tallystick.services.personal_data.tables import pair_with_key_database
from tallystick.services.personal_data.vault import open_vault
from tallystick.services.runtime.books_config import load_config
from tallystick.services.runtime.books_database import open_books
from tallystick.wallet.blocking import BlockingWallet
from tallystick.wallet.core.tx_builder import Terms
from tallystick.wallet.transport.network_file import NetworkFile

BICS: Mapping[str, str] = {
    "bank-a": "BANKDEFF",
    "bank-b": "BANKFRPP",
    "bank-c": "BANKITMM",
    "bank-d": "BANKESMM",
}
"""The BICs of the banks in a local network."""
BOOKS_PATH_SETTINGS = {"network", "token", "jwks", "issuers", "tls_key", "tls_certificate"}


@dataclass(slots=True)
class LocalGateway:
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
    books_template: Path | None = None
    """The folder of the books service whose settings are copied, if not the network's own."""
    bics: Mapping[str, str] = field(default_factory=lambda: BICS)
    """The banks in its payee directory."""

    @property
    def certificate(self) -> Path:
        return (self.books_template or self.network.folder / BOOKS) / "keys" / "tls.crt"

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

    def create_config(self, database: str = "") -> None:
        """Write the gateway's configuration and descriptor, and add the banks' BICs to its payee
        directory. `database` is the URL of its store, if that is not SQLite.
        """
        self.folder.mkdir(parents=True)
        first_port = get_first_port() + 1_000 + 10 * list(BICS).index(self.bank)
        self.port = self.port or find_free_ports(1, first_port)
        network_folder = self.network.folder
        template = self.books_template or network_folder / BOOKS
        books = tomllib.loads((template / "books.toml").read_text())
        for name in books.keys() & BOOKS_PATH_SETTINGS:
            books[name] = str(template / books[name])
        self.books.write_text(format_toml(books | ({"database": database} if database else {})))
        settings = {
            "books": "books.toml",
            "keystore": str(network_folder / "wallets" / f"{self.bank}.keystore.json"),
            "password": str(network_folder / "wallets" / f"{self.bank}.password"),
            "token": str(network_folder / "tokens" / f"{self.bank}.jwt"),
            "bic": BICS[self.bank],
            "listen": f"127.0.0.1:{self.port}",
            "hand_over": self.passes,
            "entries": "bank" if self.passes else "none",
        }
        self.config.write_text(format_toml(settings))
        asyncio.run(self.initialize_store(self.books))

    async def initialize_store(self, books: Path) -> None:
        """Create the store that a books.toml names, with the banks in its payee directory."""
        config = load_config(books)
        vault = open_vault(config, books)
        database = open_books(config, books)
        genesis = NetworkFile.load(self.network.folder).genesis
        terms = Terms.of(genesis)
        bank_ids = self.network.bank_ids
        banks = [
            build_payee(name, terms.root_account(ParticipantId(bank_ids[name])), bic=bic)
            for name, bic in self.bics.items()
            if name in bank_ids
        ]
        try:
            await database.write_durably(initialize_books, genesis)
            await database.write_durably(migrate)
            await database.write_durably(pair_with_key_database, vault)
            await database.write_durably(
                add_payees, vault, int(bank_ids[self.bank]), banks, [], "localnet", 1
            )
        finally:
            await database.close()
            vault.close()
        if self.passes:
            async with open_gateway_admin(load_hub(self.config)) as admin:
                await admin.create_descriptor(
                    f"https://127.0.0.1:{self.port}", new_keys=False, add_to=None
                )

    def trust_gateway(self, other: "LocalGateway") -> None:
        """Make this gateway trust another gateway's descriptor."""

        async def add_descriptor() -> None:
            async with open_gateway_admin(load_hub(self.config)) as admin:
                await admin.trust_descriptor(load_hub(other.config).card)

        asyncio.run(add_descriptor())

    def start(self) -> None:
        """Start the gateway and wait until it accepts messages."""
        log_path = self.folder / "hub.log"
        if self.passes and (self.following is None or not self.following.is_running):
            command = tallystick_command("books", "follow", "--config", str(self.books))
            self.following = ChildProcess.start("the books service", command, log_path)
        command = tallystick_command("iso", "run", "--config", str(self.config), "--json")
        self.process = ChildProcess.start(
            "the ISO 20022 gateway", command, log_path, announces=True
        )
        self.process.wait_for_announcement()

    def kill(self, books: bool = False) -> None:
        """Kill the gateway with SIGKILL to simulate a power failure. With `books`, also kill its
        books service.
        """
        for process in (self.process, self.following if books else None):
            if process is not None:
                process.stop(signal.SIGKILL)

    def stop(self) -> None:
        for process in (self.process, self.following):
            if process is not None:
                process.stop()

    def hand_in(self, name: str, content: bytes) -> None:
        hand_in(self.folder / "messages", name, content)

    def answers(self) -> list[Path]:
        return list(self.place("out").glob("*.xml"))

    def call(self, method: str, path: str, body: bytes | None = None) -> tuple[int, bytes]:
        """Send one HTTP request with the bank's token, and return the status and body."""
        context = pinned_tls_context(self.certificate)
        token = self.network.token(self.bank)
        client = HttpsClient("127.0.0.1", self.port, context, TIMEOUT_S, token)
        return client.request(method, path, body)


def hand_in(message_folder: Path, name: str, content: bytes) -> None:
    """Atomically write a file to a gateway's `in` directory."""
    temporary_path = message_folder / "in" / f".{name}"
    temporary_path.write_bytes(content)
    temporary_path.rename(temporary_path.with_name(name))


def open_root_wallet(network: LocalNetwork, name: str) -> BlockingWallet:
    """Open a wallet for a participant's root account. The caller must close it."""
    signer = load_root_signer(network, name)
    return BlockingWallet.connect(network.folder, signer, token=network.token(name))


def get_root_account(network: LocalNetwork, name: str) -> AccountId:
    return TransactionFactory.of(network).root(name)
