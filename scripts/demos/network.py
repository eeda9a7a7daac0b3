"""The base class of all demos: it creates a network, runs the chapters, and stops the network
unless `--keep` is given.

A demo ends at its first failed check, with a `ScriptError` that says what was expected. Output
formatting is in `demos.display`, and process management is in `localnet.network`.
"""

import argparse
import json
import shutil
import sys
import time
from contextlib import ExitStack
from pathlib import Path
from typing import Any, ClassVar

from demos.display import DemoConsole
from demos.terminal import Terminal
from localnet.errors import ScriptError
from localnet.gateway import open_root_wallet
from localnet.network import BOOKS, OBSERVER, LocalNetwork, stop_leftover_processes
from tallystick import BlockingWallet, Outcome, Settled

CENTRAL_BANK = "central-bank"
ROLE_LABELS = {OBSERVER: "read-only observer", BOOKS: "history and web pages"}


class Demo:
    """One story on one network. A subclass sets `headline` and implements `run_chapters`."""

    headline: ClassVar[str]
    services: ClassVar[tuple[str, ...]] = (OBSERVER, BOOKS)
    """The processes that start with the validators."""
    window_s: ClassVar[int] = 60
    """The length of an expiry window. A short one lets a payment expire during the demo."""
    network: LocalNetwork

    def __init__(self, console: DemoConsole, options: argparse.Namespace) -> None:
        self.console, self.options = console, options
        self.folder: Path = options.folder.resolve()
        self.terminal = Terminal(console, self.folder)
        self.summary: dict[str, Any] = {}
        """What `--json` writes."""
        self.servers = ExitStack()
        """Stops the processes that `--keep` leaves running."""
        self.clients = ExitStack()
        """Closes everything that ends with the last chapter."""
        self._wallets: dict[str, BlockingWallet] = {}

    def run(self) -> None:
        """Run the whole demo. Raise `ScriptError` if a step or a check fails."""
        started_s = time.monotonic()
        self.console.console.print(f"[bold]Tallystick[/]: {self.headline}")
        clear_folder(self.folder)
        with self.servers:
            with self.clients:
                self.start_network()
                self.run_chapters()
            self.compare_state_roots()
            if self.options.keep:
                self.servers.pop_all()
        if self.options.json:
            self.options.json.write_text(json.dumps(self.summary, indent=1) + "\n")
        self.console.console.print(
            f"\n[dim]Finished in {time.monotonic() - started_s:.0f} seconds. The network's files "
            f"are in {self.folder}[/]"
        )
        self.print_next_steps()

    def create_network(self) -> LocalNetwork:
        """Create the network in `folder`, which does not exist yet."""
        return LocalNetwork.init(self.folder, engine=self.options.engine, window_s=self.window_s)

    def start_network(self) -> None:
        """Run the first chapter, which ends with a running network."""
        self.console.begin_chapter(
            "Create a network",
            "Generate the genesis file, keys and certificates. Start four validators"
            + (", plus a regulator's observer." if OBSERVER in self.services else "."),
        )
        network = self.network = self.create_network()
        network.keep = self.options.keep
        self.servers.callback(network.stop)
        self.console.print_line(f"genesis   {self.folder / 'genesis.json'}")
        names = [*network.members, *self.services]
        for name in names:
            network.start(name)
        with self.console.progress("starting the nodes", len(names)) as advance:
            for name in names:
                network.wait_ready(name)
                advance(1)
        for name in names:
            self.console.print_line(
                f"{name:10} process {network.running[name].pid:<8} {network.get_endpoint(name)[0]}"
                f"   [dim]{ROLE_LABELS.get(name, 'validator')}[/]"
            )

    def run_chapters(self) -> None:
        """Run the chapters after the first."""
        raise NotImplementedError

    def compare_state_roots(self) -> None:
        """Wait until all nodes have the same state root, and add the roots to the summary."""
        roots = self.network.wait_for_same_state([*self.network.members, OBSERVER])
        self.summary["state_roots"] = roots
        self.console.print_success(f"all {len(roots)} nodes have the same state root")

    def check(self, condition: object, claim: str, details: object = "") -> None:
        """Print `claim` if `condition` is true. Otherwise fail, and show `details`."""
        if not condition:
            raise ScriptError(f"check failed: {claim}\n{details}".strip())
        self.console.print_success(claim)

    def expect(self, actual: object, expected: object, claim: str, key: str = "") -> None:
        """Check that two values are equal. With `key`, add the value to the summary."""
        self.check(actual == expected, claim, f"expected {expected!r}, but got {actual!r}")
        if key:
            self.summary[key] = actual

    def get_wallet(self, name: str) -> BlockingWallet:
        """Return the wallet of a participant's root account, which is opened on first use."""
        if name not in self._wallets:
            self._wallets[name] = self.clients.enter_context(self.open_wallet(name))
        return self._wallets[name]

    def open_wallet(self, name: str) -> BlockingWallet:
        return open_root_wallet(self.network, name)

    def issue(self, account: bytes | str, amount: str, asset: str = "USD") -> Settled:
        """Issue money to an account as the central bank."""
        creditor = account.hex() if isinstance(account, bytes) else account
        return require_settled(self.get_wallet(CENTRAL_BANK).issue(creditor, amount, asset))

    def print_next_steps(self) -> None:
        console, network = self.console, self.network
        if not self.options.keep:
            console.console.print(
                "[dim]Add --keep to leave the network running and try it yourself.[/]"
            )
            return
        command, roots = Path(sys.executable).with_name("tallystick"), network.root_accounts
        console.print_heading("The network is still running")
        for name in sorted(network.running.keys() & {*network.members, OBSERVER, BOOKS}):
            console.print_line(f"{name:10} {network.get_endpoint(name)[0]}")
        console.print_heading("Try next")
        console.print_command(f"cd {self.folder}")
        console.print_command(f"{command} status --token-file tokens/regulator.jwt")
        console.print_command(
            f"{command} issue {roots['bank-a']} 100.00 USD --id funds --as central-bank"
        )
        console.print_command(f"{command} pay {roots['bank-b']} 12.50 USD --as bank-a")
        console.print_command(f"{command} account history --as bank-b")
        if BOOKS in network.running:
            console.print_heading("Open the web pages")
            url = network.get_endpoint(BOOKS)[0]
            console.print_line(f"{url}/   (your browser will warn about the demo's certificate)")
            bank_token = "" if network.document.get("confidential") else "bank-a.jwt or "
            console.print_line(
                f"sign in with the token in {self.folder}/tokens/{bank_token}regulator.jwt"
            )
        console.print_heading("Stop the network")
        console.print_command(f"kill $(cat {self.folder}/pids)")


def clear_folder(folder: Path) -> None:
    """Stop and delete the network that an earlier demo left in `folder`."""
    stop_leftover_processes(folder)
    if folder.exists():
        if not (folder / "genesis.json").is_file() and any(folder.iterdir()):
            raise ScriptError(
                f"{folder} is not empty and does not contain a network; choose another directory "
                "with --folder"
            )
        shutil.rmtree(folder)


def require_settled(outcome: Outcome) -> Settled:
    if not isinstance(outcome, Settled):
        raise ScriptError(f"a transaction did not settle: {outcome}")
    return outcome


def format_money(amount_minor: int) -> str:
    return f"{amount_minor // 100:,}.{amount_minor % 100:02}"
