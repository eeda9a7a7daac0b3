"""Runs the services that connect a bank's payment hub to its node: a books service, an ISO 20022
gateway and their message directories.

The messages are generated in `demos.iso_day`, and the network is run by `localnet.network`.
"""

import json
import subprocess
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlsplit

from localnet.network import (
    LocalNetwork,
    ScriptError,
    find_free_ports,
    tallystick_command,
)
from tallystick.network.transport.https_client import HttpsClient, pinned_tls_context
from tallystick.services.books.app.bootstrap import BooksPlan, create_books_folder
from tallystick.services.iso.commands import open_gateway_admin
from tallystick.services.iso.config import load_config

BOOKS: Final = "books"
HUB: Final = "hub"
_COMMANDS: Final = {
    BOOKS: ("books", "run", "--config", "books.toml"),
    HUB: ("iso", "run", "--config", "iso.toml"),
}

_ISO_CONFIG_TEMPLATE: Final = """\
# This bank's hub. Paths are relative to this file; docs/reference/iso20022.md names every setting.
books = "books.toml"
keystore = "{wallets}/{bank}.keystore.json"
password = "{wallets}/{bank}.password"
token = "{tokens}/{bank}.jwt"
bic = "{bic}"
name = "{bank}"
listen = "127.0.0.1:{port}"
"""


@dataclass(frozen=True, slots=True)
class BankServices:
    """One bank's books service and ISO 20022 gateway."""

    network: LocalNetwork
    bank: str
    bic: str
    port: int
    """The port of the books service. The gateway uses the next port."""

    @property
    def folder(self) -> Path:
        return self.network.folder / "offices" / self.bank

    @property
    def messages(self) -> Path:
        """The directory that contains the message directories `in`, `out` and `received`."""
        return self.folder / "messages"

    @property
    def network_file(self) -> Path:
        """The bank's network file, which points to its own books service."""
        return self.network.folder / f"{self.bank}.json"

    @property
    def account(self) -> str:
        """The bank's root account on the ledger."""
        entries = self.network.document["participants"]
        account_id: str = next(
            entry["root_account"] for entry in entries if entry["name"] == self.bank
        )
        return account_id

    def found(self) -> None:
        """Generate keys and write the configuration for both services."""
        root = self.network.folder
        books = create_books_folder(
            BooksPlan(
                self.folder,
                self.network_file,
                root / "tokens" / "books.jwt",
                root / "tokens" / "jwks.json",
                self.port,
                name=f"{self.bank}-books",
            )
        )
        self.network_file.write_text(
            json.dumps(self.network.document | {"books": [books]}, indent=1)
        )
        iso_config = _ISO_CONFIG_TEMPLATE.format(
            bank=self.bank,
            bic=self.bic,
            port=self.port + 1,
            wallets="../../wallets",
            tokens="../../tokens",
        )
        (self.folder / "iso.toml").write_text(iso_config)

    def process_name(self, service: str) -> str:
        """Return the name under which the network tracks one of the two processes."""
        return f"{self.bank}'s {service}"

    def start(self, what: str) -> None:
        """Start the books service or the gateway."""
        command = tallystick_command(*_COMMANDS[what])
        log_path = self.folder / f"{what}.log"
        self.network.launch(self.process_name(what), command, log_path, cwd=self.folder)

    def kill(self, what: str) -> None:
        """Kill a process with SIGKILL to simulate a power failure."""
        self.network.kill(self.process_name(what))

    def wait_for(self, what: str, timeout_s: float = 180.0) -> None:
        """Wait until the service responds. Raise `ScriptError` with the tail of its log if it does
        not start.
        """
        context = pinned_tls_context(self.folder / "keys" / "tls.crt")
        client = HttpsClient("127.0.0.1", self.port + (what == HUB), context, timeout_s=3)
        process = self.network.running[self.process_name(what)]
        process.wait_ready(lambda: client.request("GET", "/healthz"), timeout_s)

    def run(self, *args: str) -> subprocess.CompletedProcess[str]:
        """Run a `tallystick` command in the bank's directory."""
        return subprocess.run(
            tallystick_command(*args), cwd=self.folder, capture_output=True, text=True, check=False
        )

    def run_json_command(self, *args: str) -> dict[str, Any]:
        """Run a command with `--json` and return the parsed output. Raise `ScriptError` if it
        fails.
        """
        result = self.run(*args, "--json")
        if result.returncode != 0:
            raise ScriptError(
                f"{self.bank}: tallystick {' '.join(args)}: {result.stdout}{result.stderr}"
            )
        return dict(json.loads(result.stdout or "{}"))


def create_bank_services(network: LocalNetwork, bics: Iterable[str]) -> list[BankServices]:
    """Create a `BankServices` for each bank that has a validator, in the order of the banks."""
    first_port = urlsplit(network.document["endpoints"][0]["url"]).port or 0
    banks = dict(zip(network.members, bics, strict=True))
    port = find_free_ports(2 * len(banks), first_port + 100)
    services = [
        BankServices(network, bank, bic, port + 2 * index)
        for index, (bank, bic) in enumerate(banks.items())
    ]
    for bank_services in services:
        bank_services.found()
    return services


async def exchange_descriptors(services: Sequence[BankServices]) -> None:
    """Create each gateway's descriptor and make the other gateways trust it, as
    `tallystick iso descriptor` and `iso trust` do.
    """
    settings = {
        bank_services.bank: load_config(bank_services.folder / "iso.toml")
        for bank_services in services
    }
    for bank_services in services:
        async with open_gateway_admin(settings[bank_services.bank]) as admin:
            await admin.create_descriptor(
                f"https://127.0.0.1:{bank_services.port + 1}", new_keys=False, add_to=None
            )
    for bank_services in services:
        async with open_gateway_admin(settings[bank_services.bank]) as admin:
            for bank, other_config in settings.items():
                if bank != bank_services.bank:
                    await admin.trust_descriptor(other_config.card)
