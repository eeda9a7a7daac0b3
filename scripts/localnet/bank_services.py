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
    free_ports,
    tallystick,
)
from tallystick.network.transport.https_client import HttpsClient, pinned_tls_context
from tallystick.services.books.bootstrap import BooksPlan, create_books_folder
from tallystick.services.iso.config import load_config
from tallystick.services.iso.interbank.commands import open_gateway_admin

BOOKS: Final = "books"
HUB: Final = "hub"
_COMMANDS: Final = {
    BOOKS: ("books", "run", "--config", "books.toml"),
    HUB: ("iso", "run", "--config", "iso.toml"),
}

_ISO: Final = """\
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
        found: str = next(each["root_account"] for each in entries if each["name"] == self.bank)
        return found

    def found(self) -> None:
        """Generate keys and write the configuration for both services."""
        root = self.network.folder
        books = create_books_folder(
            BooksPlan(self.folder, self.network_file, root / "tokens" / "books.jwt", root / "tokens" / "jwks.json", self.port, name=f"{self.bank}-books")
        )  # fmt: skip
        self.network_file.write_text(
            json.dumps(self.network.document | {"books": [books]}, indent=1)
        )
        iso = _ISO.format(
            bank=self.bank,
            bic=self.bic,
            port=self.port + 1,
            wallets="../../wallets",
            tokens="../../tokens",
        )
        (self.folder / "iso.toml").write_text(iso)

    def name_of(self, what: str) -> str:
        """Return the name under which the network tracks one of the two processes."""
        return f"{self.bank}'s {what}"

    def start(self, what: str) -> None:
        """Start the books service or the gateway."""
        command, log = tallystick(*_COMMANDS[what]), self.folder / f"{what}.log"
        self.network.launch(self.name_of(what), command, log, cwd=self.folder)

    def kill(self, what: str) -> None:
        """Kill a process with SIGKILL to simulate a power failure."""
        self.network.kill(self.name_of(what))

    def wait_for(self, what: str, timeout_s: float = 180.0) -> None:
        """Wait until the service responds. Raise `ScriptError` with the tail of its log if it does
        not start.
        """
        context = pinned_tls_context(self.folder / "keys" / "tls.crt")
        client = HttpsClient("127.0.0.1", self.port + (what == HUB), context, timeout_s=3)
        running = self.network.running[self.name_of(what)]
        running.wait_ready(lambda: client.request("GET", "/healthz"), timeout_s)

    def run(self, *words: str) -> subprocess.CompletedProcess[str]:
        """Run a `tallystick` command in the bank's directory."""
        return subprocess.run(
            tallystick(*words), cwd=self.folder, capture_output=True, text=True, check=False
        )

    def must(self, *words: str) -> dict[str, Any]:
        """Run a command with `--json` and return the parsed output. Raise `ScriptError` if it
        fails.
        """
        done = self.run(*words, "--json")
        if done.returncode != 0:
            raise ScriptError(
                f"{self.bank}: tallystick {' '.join(words)}: {done.stdout}{done.stderr}"
            )
        return dict(json.loads(done.stdout or "{}"))


def create_bank_services(network: LocalNetwork, bics: Iterable[str]) -> list[BankServices]:
    """Create a `BankServices` for each bank that has a validator, in the order of the banks."""
    first = urlsplit(network.document["endpoints"][0]["url"]).port or 0
    banks = dict(zip(network.members, bics, strict=True))
    port = free_ports(2 * len(banks), first + 100)
    offices = [
        BankServices(network, bank, bic, port + 2 * at)
        for at, (bank, bic) in enumerate(banks.items())
    ]
    for each in offices:
        each.found()
    return offices


async def exchange_cards(offices: Sequence[BankServices]) -> None:
    """Create each gateway's descriptor and make the other gateways trust it, as
    `tallystick iso card` and `iso trust` do.
    """
    settings = {each.bank: load_config(each.folder / "iso.toml") for each in offices}
    for each in offices:
        async with open_gateway_admin(settings[each.bank]) as desk:
            await desk.make_card(f"https://127.0.0.1:{each.port + 1}", new_keys=False, add_to=None)
    for each in offices:
        async with open_gateway_admin(settings[each.bank]) as desk:
            for bank, other in settings.items():
                if bank != each.bank:
                    await desk.know(other.card)
