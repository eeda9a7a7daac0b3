"""Sets up a network whose banks run their own books service, gateway and sanctions screening."""

import json
import random
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from urllib.request import urlopen

from benches.measurement import run_network
from benches.runner import Result
from benches.screening import generate_names
from localnet import process_usage
from localnet.errors import ScriptError
from localnet.gateway import BICS, LocalGateway
from localnet.network import LocalNetwork, find_free_ports, run_tallystick, tallystick_command
from localnet.waiting import TIMEOUT_S, wait_until
from tallystick.common.clock import unix_ms
from tallystick.deploy.local_network.network_init import BANK_BOOKS, NetworkPlan, create_network
from tallystick.services.books.app.bootstrap import BooksPlan, create_books_folder
from tallystick.services.fraud.screening.entries import ListEntry
from tallystick.services.fraud.screening.name_index import NameIndex
from tallystick.services.fraud.screening.similarity import DEFAULT_THRESHOLD
from tallystick.wallet.keys.signers import LocalSigner

BANKS = ("bank-a", "bank-b")
LIST_FILE = "sanctions.csv"


@contextmanager
def run_validators(
    folder: Path, members: int, confidential: bool, banks: int = 4
) -> Iterator[LocalNetwork]:
    """Run a network at the latest protocol level. Each of `BANKS` gets settings for its own books:
    feed books on a confidential network, and otherwise a shard.
    """
    base_port = find_free_ports(2 * members + 20)
    plan = NetworkPlan(folder, members, banks, base_port=base_port, confidential=confidential)
    create_network(plan, unix_ms())
    network = LocalNetwork(folder)
    document = network.document | {"books": []}
    if not confidential:
        tokens = folder / "tokens"
        document["book_shards"] = [
            create_books_folder(
                BooksPlan(
                    folder / BANK_BOOKS / bank,
                    folder / "network.json",
                    tokens / "books.jwt",
                    tokens / "jwks.json",
                    plan.books_port + network.bank_ids[bank],
                    name=f"{bank}-books",
                    banks=(network.bank_ids[bank],),
                )
            )
            for bank in BANKS
        ]
    (folder / "network.json").write_text(json.dumps(document))
    with run_network(network, latest_level=True):
        yield network


def write_sanctions_list(folder: Path, listed: int) -> Iterator[str]:
    """Write a list of invented names. Return distinct names of the same words that are no hits."""
    names = map(str.title, generate_names(max(listed, 1_000), random.Random(1)))
    entries = [ListEntry(str(id_), "person", next(names)) for id_ in range(listed)]
    rows = (f"{entry.id},Person,{entry.name},\n" for entry in entries)
    (folder / LIST_FILE).write_text("id,schema,name,aliases\n" + "".join(rows))
    return _exclude_hits(names, entries)


def _exclude_hits(names: Iterator[str], entries: list[ListEntry]) -> Iterator[str]:
    index, seen_names = NameIndex({"invented": entries}), set()
    for name in names:
        if name not in seen_names and not index.search(name, DEFAULT_THRESHOLD):
            seen_names.add(name)
            yield name


@dataclass(slots=True)
class BenchBank:
    """One bank's services. They stop with the network, under names such as `bank-a books`."""

    gateway: LocalGateway
    fraud_port: int = 0

    @classmethod
    def create(
        cls,
        network: LocalNetwork,
        name: str,
        database: str = "",
        is_instant: bool = False,
        bics: Mapping[str, str] = BICS,
    ) -> "BenchBank":
        """Write the bank's settings, and start its books service."""
        gateway = LocalGateway(network, name, books_template=network.folder / BANK_BOOKS / name)
        gateway.bics = bics
        gateway.create_config(database)
        settings = 'payment_id = "uetr"\n' + ("instant = true\n" if is_instant else "")
        gateway.config.write_text(settings + gateway.config.read_text())
        bank = cls(gateway)
        bank.launch("books", "books", gateway.books)
        return bank

    def launch(self, label: str, service: str, config: Path) -> None:
        command = tallystick_command(service, "run", "--config", str(config))
        log = self.gateway.folder / f"{label}.log"
        self.gateway.network.launch(f"{self.gateway.bank} {label}", command, log)

    def run_command(self, *args: str) -> None:
        """Run a command as the bank, once its books service has indexed what the command needs."""
        deadline_s = time.monotonic() + TIMEOUT_S
        while True:
            try:
                run_tallystick(self.gateway.network.folder, *args, "--as", self.gateway.bank)
                return
            except ScriptError:
                if time.monotonic() > deadline_s:
                    raise
            time.sleep(2)  # leaves a core to the block follower

    def start_screening(self) -> None:
        """Run `compliance init` with the list, and start the fraud service."""
        config = self.gateway.folder / "fraud.toml"
        self.fraud_port = find_free_ports(1, self.gateway.port + 1)
        self.run_command(
            *("compliance", "init", "--config", str(config), "--list", f"invented={LIST_FILE}"),
            *("--books", str(self.gateway.books)),
            *("--officer", f"officer={LocalSigner.generate().key.hex()}"),
            *("--listen", f"127.0.0.1:{self.fraud_port}", "--no-model", "--yes"),
        )
        self.launch("fraud", "fraud", config)

    def wait_for_fraud_service(self) -> None:
        wait_for_fraud_service(self.gateway.network, self.fraud_port)


def wait_for_fraud_service(network: LocalNetwork, port: int) -> None:
    """Wait until the service reaches every validator and has scored all payments so far."""
    height = network.status(network.members[0])["height"]

    def is_ready() -> bool:
        url = f"http://127.0.0.1:{port}"
        with suppress(OSError), urlopen(f"{url}/readyz") as ready:  # noqa: S310
            if json.load(ready)["validators"]["connected"] < len(network.members):
                return False
            with urlopen(f"{url}/metrics") as metrics:  # noqa: S310
                _, _, rest = metrics.read().partition(b"\ntallystick_fraud_height ")
            return bool(float(rest.split()[0]) >= height)
        return False

    wait_until(is_ready, f"the fraud service on port {port} is not ready")


def read_cpu_s(pids: Mapping[str, int]) -> dict[str, float]:
    """Return the CPU seconds of every process so far."""
    return {name: process_usage.read_cpu_s(pid) for name, pid in pids.items()}


def compute_cpu_ms(
    pids: Mapping[str, int], before_s: dict[str, float], payments: int
) -> dict[str, float]:
    """Return each process's CPU milliseconds per payment since `read_cpu_s`."""
    return {
        name: round(1_000 * (cpu_s - before_s[name]) / payments, 2)
        for name, cpu_s in read_cpu_s(pids).items()
    }


def list_cpu_rows(run: Result) -> dict[str, str]:
    """Return the label and the format pattern of each process's row in a table of runs."""
    return {f"CPU ms: {name}": f"{{cpu_ms[{name}]:.2f}}" for name in run["cpu_ms"]}
