"""Founds the benchmark's network with `bank setup`, and runs its services as separate processes.

The network is confidential and has one validator, so that no other bank pays for the aged bank's
history. Its settings contain absolute paths and ports, so every copy runs in the same folder.
"""

import json
import signal
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from benches.bank_age.population import AGED, FORMER_PEER, PEER
from benches.ledger_age.usage import Usage, kill_process_tree, measure_command, read_tree_memory_mb
from localnet.consortium import Consortium, Party
from localnet.errors import ScriptError
from localnet.network import COMMAND_TIMEOUT_S, ChildProcess, http_get, tallystick_command
from localnet.production import CENTRAL_BANK
from localnet.production_bank import ProductionBank
from localnet.root_key_safe import RootKeySafe
from localnet.waiting import wait_until
from tallystick.common.errors import require_present
from tallystick.deploy.bank.layout import BankFolder
from tallystick.deploy.bank.services import BOOKS, FRAUD, GATEWAY, BankService, list_services
from tallystick.deploy.sandbox.founding import ASSETS
from tallystick.deploy.systemd.service_requirements import BOOKS_MEMORY_MB, FRAUD_MEMORY_MB
from tallystick.services.iso.config import load_config as load_gateway

SERVICES = BOOKS, FRAUD, GATEWAY
MEMORY_MB_MAX = {BOOKS: BOOKS_MEMORY_MB, FRAUD: FRAUD_MEMORY_MB, GATEWAY: BOOKS_MEMORY_MB}
FUNDS = "5000000.00"
POLL_S = 0.5
_EXIT_WARNINGS = 3


def found_network(folder: Path) -> None:
    """Create a stopped network in which two funded banks have every control on."""
    consortium = Consortium(folder)
    safes = {
        name: RootKeySafe(folder / "ceremony" / name, folder / "offline" / name)
        for name in (AGED, PEER)
    }
    consortium.root_keys = {name: safe.create_keys(1) for name, safe in safes.items()}
    charter = ["--name=bank-age", "--window=1", *(f"--asset={code}" for code in ASSETS)]
    limits = [{"code": code, "per_payment": "10000.00", "per_day": FUNDS} for code in ASSETS]
    try:
        consortium.found([CENTRAL_BANK], [CENTRAL_BANK], 1, charter, (AGED, PEER, FORMER_PEER))
        banks = [ProductionBank(consortium.parties[name], safe) for name, safe in safes.items()]
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda bank: bank.set_up({"asset": limits}, {}), banks))
        former_peer = consortium.parties[FORMER_PEER].root_accounts[FORMER_PEER]
        for account in former_peer, *(f"../exchange/{name}.bank.json" for name in safes):
            consortium.govern("issue", account, FUNDS, "EUR")
    finally:
        consortium.stop()


@dataclass(frozen=True, slots=True)
class Bank:
    """A bank's services. Those of a second instance have a `suffix` in their process names."""

    party: Party
    services: dict[str, BankService]
    suffix: str = ""

    @property
    def layout(self) -> BankFolder:
        return BankFolder(self.party.folder)

    @property
    def number(self) -> int:
        return self.party.bank_ids[self.party.name]

    @property
    def account(self) -> str:
        """The settlement account, in hex."""
        return load_gateway(self.layout.gateway_config).account

    def get_port(self, service: str) -> int:
        return require_present(self.services[service].listen, "the service has no address").port

    def start(self, names: Iterable[str] = SERVICES) -> dict[str, Usage]:
        """Start the stopped services, and return what each used until all were ready."""
        stopped = [name for name in names if name + self.suffix not in self.party.running]
        children = {name: self._launch(self.services[name]) for name in stopped}
        for name, child in children.items():
            child.wait_ready(partial(_probe, self.services[name]), COMMAND_TIMEOUT_S, POLL_S)
        return {name: self.read_usage(name) for name in children}

    def _launch(self, service: BankService) -> ChildProcess:
        name = service.name + self.suffix
        command = tallystick_command(service.group, "run", "--config", str(service.config))
        return self.party.launch(name, command, self.party.folder / f"{name}.log")

    def stop(self, names: Iterable[str] = SERVICES) -> None:
        for name in reversed(list(names)):
            if name + self.suffix in self.party.running:
                self.party.signal(name + self.suffix, signal.SIGTERM)

    def kill(self) -> None:
        """Kill every service, as if their machine had failed."""
        for name in SERVICES:
            kill_process_tree(self.party.running[name + self.suffix].pid)
        self.stop()

    def read_usage(self, name: str) -> Usage:
        """Return a service's current memory and its CPU time so far. Raise above its limit."""
        child = self.party.running[name + self.suffix]
        if not child.is_running:
            raise ScriptError(f"{name} has exited; see {child.log}")
        if (memory_mb := read_tree_memory_mb(child.pid)) > MEMORY_MB_MAX[name]:
            raise ScriptError(f"{name} uses {memory_mb:,} MB, which exceeds its unit's limit")
        return Usage(memory_mb, child.cpu_s())

    def run(self, *words: object) -> Usage:
        """Run a command in the bank's folder, under the memory limit of its service."""
        limit_mb = MEMORY_MB_MAX[FRAUD if words[0] == "fraud" else BOOKS]
        log = self.party.folder / f"{words[0]}-{words[1]}.log"
        log.unlink(missing_ok=True)
        exit_codes = (0, _EXIT_WARNINGS) if words == ("bank", "check") else (0,)
        return measure_command(log, limit_mb, *words, cwd=self.party.folder, exit_codes=exit_codes)

    def wait_until_current(self) -> None:
        """Wait until the books, and the fraud service if it runs, have every block so far."""
        height = self.party.fetch_status()["height"]

        def is_current() -> bool:
            if FRAUD not in self.party.running:
                return bool(self.party.status(BOOKS)["height"] >= height)
            self.read_usage(FRAUD)
            metrics = http_get(self.get_port(FRAUD), "/metrics")[1]
            return bool(float(metrics.split(b"\ntallystick_fraud_height ")[1].split()[0]) >= height)

        wait_until(is_current, "the services are behind", 4 * COMMAND_TIMEOUT_S, interval_s=POLL_S)


def _probe(service: BankService) -> tuple[int, bytes]:
    problems = service.fetch_problems()
    return 200 if problems == [] else 503, str(problems).encode()


@contextmanager
def open_network(folder: Path) -> Iterator[tuple[Bank, Bank]]:
    """Run the validator of a founded network, and yield the aged bank and its peer."""
    participants = json.loads((folder / "genesis.json").read_text())["participants"]
    consortium = Consortium(folder, bank_ids={bank["name"]: bank["id"] for bank in participants})
    for name in CENTRAL_BANK, AGED, PEER, FORMER_PEER:
        consortium.parties[name] = Party(
            folder / name, name=name, consortium=consortium, first_port=0
        )
    aged, peer = (
        Bank(consortium.parties[name], list_services(folder / name)) for name in (AGED, PEER)
    )
    try:
        consortium.parties[CENTRAL_BANK].start(CENTRAL_BANK)
        consortium.parties[CENTRAL_BANK].wait_ready(CENTRAL_BANK)
        yield aged, peer
    finally:
        consortium.stop()
