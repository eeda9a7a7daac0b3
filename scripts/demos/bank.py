"""One bank of a demo, with its own directory, books service, fraud service and gateway."""

import json
import shlex
import shutil
import sqlite3
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing
from typing import Any, Final

from lxml import etree

from demos.display import DemoConsole
from demos.iso_day import BICS, DayGenerator, DemoPaymentOrder
from demos.terminal import ANY_EXIT, Terminal
from localnet.errors import ScriptError
from localnet.network import (
    BOOKS,
    LocalNetwork,
    find_free_ports,
    run_tallystick,
    tallystick_command,
)
from localnet.waiting import wait_until
from tallystick.deploy.sandbox.founding import format_toml

BIC_BY_BANK: Final = dict(zip(("bank-a", "bank-b", "bank-c", "bank-d"), BICS, strict=True))
OFFICER: Final = "--token-file anna.jwt"


class DemoBank(Terminal):
    """Runs commands and services in a directory that has no other bank's key or token."""

    def __init__(self, console: DemoConsole, network: LocalNetwork, name: str) -> None:
        super().__init__(console, network.folder / "banks" / name)
        self.name, self.bic, self._network = name, BIC_BY_BANK[name], network
        books_port = int(network.entry(BOOKS)["url"].rpartition(":")[2])
        self._port = find_free_ports(3, books_port + 10 * (network.bank_ids[name] - 1))
        self.messages: dict[str, list[bytes]] = {"out": [], "received": [], "booked": []}
        """The messages that were collected from each of the gateway's folders."""
        self.statuses: dict[str, str] = {}
        """The final status of each payment in those messages, by UETR."""

    def start_books(self) -> dict[str, Any]:
        """Create the bank's directory, start its books shard, and return the shard's entry for
        network.json. On a confidential network, the shard follows the bank's feed.
        """
        source, name = self._network.folder, self.name
        secrets = *source.glob(f"wallets/{name}.*"), source / "tokens" / f"{name}.jwt"
        for path in (source / "genesis.json", source / "network.json", *secrets):
            target = self.folder / path.relative_to(source)
            target.parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(path, target)
        follows_feed = bool(self._network.document.get("confidential"))
        grant = (name, "read:own") if follows_feed else ("", "read:all")
        self.issue_token(source, f"{name}-books", *grant)
        entries = self.query(
            f"books init {BOOKS} --network network.json --token-file {name}-books.jwt --bank {name} "
            f"--jwks {shlex.quote(str(source / 'tokens/jwks.json'))} --host 127.0.0.1 "
            f"--port {self._port} {'--feed' if follows_feed else ''}"
        )["book_shards"]
        document = self._network.document | {"books": [], "book_shards": entries}
        self.write_file("network.json", json.dumps(document))
        self.launch(BOOKS, f"{BOOKS}/books.toml")
        return dict(entries[0])

    def launch(self, service: str, config: str) -> None:
        command = tallystick_command(service, "run", "--config", str(self.folder / config))
        self._network.launch(f"{self.name} {service}", command, self.folder / f"{service}.log")

    def import_payees(self, accounts: Mapping[str, str]) -> None:
        """Fill the payee directory with accounts by name. A bank's entry also gets its BIC."""
        rows = (f"{name},{id_},{BIC_BY_BANK.get(name, '')}\n" for name, id_ in accounts.items())
        self.write_file("payees.csv", "name,account,bic\n" + "".join(rows))
        command = f"payees import payees.csv --as {self.name}"
        dry_run = *command.split(), "--dry-run"
        wait_until(
            lambda: run_tallystick(self.folder, *dry_run, exit_codes=ANY_EXIT).returncode == 0,
            f"{self.name}'s books service does not know the accounts in payees.csv",
        )
        self.execute(command)

    # -- screening --

    def start_screening(self, listed: Sequence[str]) -> None:
        """Run `compliance init` with a list of companies, and start the fraud service."""
        self.issue_token(
            self._network.folder, "anna", self.name, "compliance", "read:own", "submit"
        )
        self._write_list(listed)
        self.run(
            f"compliance init --as {self.name} --officer anna={self.create_key('anna')} "
            f"--list own=list.csv --embargo KP --listen 127.0.0.1:{self._port + 1} --no-model --yes"
        )
        self.console.print_command("tallystick fraud run")
        self.launch("fraud", "fraud.toml")

    def wait_until_protected(self) -> None:
        """Wait until the service reaches every validator and `compliance check` finds no error."""
        log = self.folder / "fraud.log"
        wait_until(lambda: "directory screened" in log.read_text(), f"see {log}")
        wait_until(
            lambda: "ok      service" in self.execute("compliance check", ANY_EXIT),
            f"the fraud service does not reach every validator; see {log}",
        )
        self.run("compliance check")

    def publish_list(self, listed: Sequence[str]) -> None:
        """Replace the bank's sanctions list."""
        self._write_list(listed)
        self.run(f"fraud screening import opensanctions list.csv --name own --bank {self.name}")

    def wait_for_hit(self, name: str) -> str:
        """Wait for a hit on a name, and return its case and id as `hits confirm` takes them."""

        def find_hits() -> list[str]:
            hits = self.query(f"hits list --all {OFFICER}")["hits"]
            return [
                f"{hit['case']} {hit['id'][:12]}" for hit in hits if hit["screened_name"] == name
            ]

        return wait_until(find_hits, f"{self.name} has no hit on {name}")[0]

    def count_paused(self) -> int:
        """Return how many pending payments the fraud service has paused."""
        with closing(sqlite3.connect(self.folder / BOOKS / "books.sqlite")) as database:
            return int(database.execute("SELECT count(*) FROM pauses_1").fetchone()[0])

    def _write_list(self, listed: Sequence[str]) -> None:
        rows = (f"NK-{number},Company,{name},\n" for number, name in enumerate(listed, 1))
        self.write_file("list.csv", "id,schema,name,aliases\n" + "".join(rows))

    # -- ISO 20022 --

    def configure_gateway(self) -> None:
        """Write the gateway's configuration and descriptor."""
        address, wallet = f"127.0.0.1:{self._port + 2}", f"wallets/{self.name}"
        settings = {
            "books": f"{BOOKS}/books.toml",
            "token": f"tokens/{self.name}.jwt",
            "bic": self.bic,
            "listen": address,
            "keystore": f"{wallet}.keystore.json",
            "password": f"{wallet}.password",
        }
        self.write_file("iso.toml", format_toml(settings))
        self.execute(f"iso descriptor --config iso.toml --address https://{address}")

    def start_gateway(self, partner: "DemoBank") -> None:
        """Trust another bank's gateway descriptor, and start the gateway."""
        self.execute(f"iso trust ../{partner.name}/hub-card.json --config iso.toml")
        self.launch("iso", "iso.toml")
        wait_until((self.folder / "messages/in").is_dir, f"see {self.folder / 'iso.log'}")

    def submit_file(self, name: str, text: str) -> None:
        """Submit a file as a payment hub would: write it under a temporary name, then rename it."""
        self.write_file(name, text)
        (self.folder / name).rename(self.folder / "messages" / "in" / name)

    def submit_order(self, order: DemoPaymentOrder) -> str:
        """Submit one pacs.008, and return the payment's final status."""
        self.submit_file(f"{order.uetr}.xml", DayGenerator().file([order]))
        self.collect_until(lambda: order.uetr in self.statuses, "a final status")
        return self.statuses[order.uetr]

    def collect_until(self, condition: Callable[[], bool], description: str) -> None:
        """Collect the gateway's messages until `condition` holds. Raise `ScriptError` if a payment
        has two different final statuses.
        """

        def collect() -> bool:
            for folder, messages in self.messages.items():
                for path in sorted((self.folder / "messages" / folder).glob("*.xml")):
                    messages.append(path.read_bytes())
                    path.unlink()
                    for uetr, status in iter_final_statuses(messages[-1]):
                        if self.statuses.setdefault(uetr, status) != status:
                            raise ScriptError(f"payment {uetr} has two different final statuses")
            return condition()

        log = self.folder / "iso.log"
        wait_until(collect, f"{self.name} is still waiting for {description}; see {log}")


def iter_final_statuses(content: bytes) -> Iterator[tuple[str, str]]:
    """Yield (UETR, status) for each payment that has a final status in a status report."""
    for element in etree.fromstring(content).iter("{*}TxInfAndSts"):
        uetr, status = element.findtext("{*}OrgnlUETR"), element.findtext("{*}TxSts")
        if uetr and status in ("ACSC", "RJCT"):
            yield uetr, status
