"""Shared steps of all demos: creating the network, running CLI commands in its directory, and
stopping it unless `--keep` is given.

`run_demo` passes a stage and a running network to a demo's scenario, which returns whether all
checks passed and a summary for `--json`. Output formatting is in `demos.display`, and process
management is in `localnet.network`.
"""

import argparse
import json
import shlex
import shutil
import subprocess
import sys
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from demos.display import DemoConsole
from localnet.network import (
    BOOKS,
    OBSERVER,
    LocalNetwork,
    ScriptError,
    stop_leftover_processes,
    tallystick_command,
)
from tallystick import LocalSigner, Wallet
from tallystick.contracts.protocol_levels import NEWEST

ROLE_LABELS = {OBSERVER: "read-only observer", BOOKS: "history and web pages"}

DemoScenario = Callable[[DemoConsole, LocalNetwork], tuple[bool, dict[str, Any]]]
"""A demo scenario. It returns whether all checks passed, and the summary for `--json`."""


@dataclass(frozen=True, slots=True)
class DemoSetup:
    """The initial network configuration for a demo."""

    headline: str
    observer: bool = True
    """Whether to start the regulator's observer with the validators."""
    books: bool = False
    """Whether to start the books service (history, statements and web pages)."""
    window_s: int = 60
    """See `network init --window`."""
    ready_timeout_s: float = 45.0
    """How long to wait for each process to start."""
    latest_level: bool = True
    """Whether the network is upgraded to the latest protocol level before the demo starts."""
    found: Callable[[Path], LocalNetwork] | None = None
    """Creates the network in a directory that does not exist yet. If None, the current release
    creates it.
    """
    validator_owners: str = "four banks"


def run_demo(
    console: DemoConsole, options: argparse.Namespace, setup: DemoSetup, scenario: DemoScenario
) -> int:
    """Create a network, run a demo scenario on it and clean up. Return 0 if all checks passed."""
    started_s = time.monotonic()
    folder = options.folder.resolve()
    console.console.print(f"[bold]Tallystick[/]: {setup.headline}")
    network = start_network(console, folder, options, setup)
    passed = False
    try:
        passed, summary = scenario(console, network)
    finally:
        if not (options.keep and passed):
            network.stop()
    report_end(console, options, summary, started_s)
    if options.keep and passed:
        print_next_steps(console, network)
    elif passed:
        console.console.print(
            "[dim]Add --keep to leave the network running and try it yourself.[/]"
        )
    return 0 if passed else 1


def report_end(
    console: DemoConsole, options: argparse.Namespace, summary: dict[str, Any], started_s: float
) -> None:
    """Write the summary for `--json`, and print the duration and the network's directory."""
    if options.json:
        options.json.write_text(json.dumps(summary, indent=1) + "\n")
    console.console.print(
        f"\n[dim]Finished in {time.monotonic() - started_s:.0f} seconds. The network's files are "
        f"in {options.folder.resolve()}[/]"
    )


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


def start_network(
    console: DemoConsole, folder: Path, options: argparse.Namespace, setup: DemoSetup
) -> LocalNetwork:
    nodes_text = f"one validator for each of {setup.validator_owners}" + (
        ", plus a regulator's observer" if setup.observer else ""
    )
    console.begin_chapter(
        "Create a network", f"Generate the genesis file, keys and certificates. Start {nodes_text}."
    )
    clear_folder(folder)
    if setup.found is not None:
        network = setup.found(folder)
    else:
        network = LocalNetwork.init(
            folder, members=4, keep=options.keep, engine=options.engine, window_s=setup.window_s
        )
    console.print_line(f"genesis   {folder / 'genesis.json'}")
    names = [*network.members, *([OBSERVER] * setup.observer), *([BOOKS] * setup.books)]
    try:
        for name in names:
            network.start(name)
        with console.progress("starting the nodes", len(names)) as bar:
            for name in names:
                network.wait_ready(name, setup.ready_timeout_s)
                bar.advance()
        if setup.latest_level:
            network.raise_level(NEWEST)
    except BaseException:
        network.stop()
        raise
    for name in names:
        role = ROLE_LABELS.get(name, "validator")
        console.print_line(
            f"{name:10} process {network.running[name].pid:<8} {network.get_endpoint(name)[0]}   [dim]{role}[/]"
        )
    return network


@dataclass(frozen=True, slots=True)
class Terminal:
    """Runs `tallystick` commands in the network's directory, and prints each command and its
    output.
    """

    stage: DemoConsole
    folder: Path

    def run(self, *args: str, last: int = 0) -> tuple[int, str]:
        """Run a command and return its exit status and output. Print the last `last` lines of the
        output, or all lines if `last` is 0.
        """
        self.stage.print_command(f"tallystick {shlex.join(args)}")
        completed = subprocess.run(
            tallystick_command(*args), capture_output=True, text=True, check=False, cwd=self.folder
        )
        output = (completed.stdout + completed.stderr).strip()
        self.stage.print_output("\n".join(output.splitlines()[-last:]))
        return completed.returncode, output

    def check_offline_verification(self, path: Path, description: str) -> bool:
        """Check that a receipt or proof verifies offline, and that it fails after one byte is
        changed.
        """
        name = str(path.relative_to(self.folder))
        exit_code, _ = self.run("receipt", "verify", name, "--genesis", "genesis.json")
        passed = self.stage.check(exit_code == 0, f"{description} verifies")
        tampered_path = path.with_stem(f"{path.stem}-changed")
        tampered_path.write_bytes(tamper_with_document(path.read_bytes()))
        name = str(tampered_path.relative_to(self.folder))
        exit_code, _ = self.run("receipt", "verify", name, "--genesis", "genesis.json", last=1)
        return (
            self.stage.check(
                exit_code == 1,
                f"with one byte changed, verification fails as it should (exit {exit_code})",
            )
            and passed
        )


def tamper_with_document(document: bytes) -> bytes:
    """Return `document` with one digit changed in the middle of its longest hex string."""
    hex_strings = [
        part
        for part in document.split(b'"')
        if len(part) >= 64 and not part.strip(b"0123456789abcdef")
    ]
    longest = max(hex_strings, key=len)
    offset = document.index(longest) + len(longest) // 2
    digit = b"1" if document[offset : offset + 1] == b"0" else b"0"
    return document[:offset] + digit + document[offset + 1 :]


def print_next_steps(console: DemoConsole, network: LocalNetwork) -> None:
    folder = network.folder
    command = Path(sys.executable).with_name("tallystick")
    roots = {entry["name"]: entry["root_account"] for entry in network.document["participants"]}
    console.console.print("\n[bold]The network is still running[/]")
    for name in sorted(network.running.keys() & {*network.members, OBSERVER, BOOKS}):
        console.print_line(f"{name:10} {network.get_endpoint(name)[0]}")
    console.console.print("\n[bold]Try next[/]")
    for line in (
        f"cd {folder}",
        f"{command} status --token-file tokens/regulator.jwt",
        f"{command} issue {roots['bank-a']} 100.00 USD --as central-bank",
        f"{command} pay {roots['bank-b']} 12.50 USD --as bank-a",
        f"{command} account history --as bank-b",
    ):
        console.print_command(line)
    if BOOKS in network.running:
        console.console.print("\n[bold]Open the web pages[/]")
        console.print_line(
            f"{network.get_endpoint(BOOKS)[0]}/   (your browser will warn about the demo's certificate)"
        )
        bank_token = "" if network.document.get("confidential") else "bank-a.jwt or "
        console.print_line(f"sign in with the token in {folder}/tokens/{bank_token}regulator.jwt")
    console.console.print("\n[bold]Stop the network[/]")
    console.print_command(f"kill $(cat {folder}/pids)")


def format_money(amount_minor: int) -> str:
    return f"{amount_minor // 100:,}.{amount_minor % 100:02}"


def load_root_wallet(network: LocalNetwork, name: str) -> Wallet:
    """Return an unopened wallet for a participant's root account."""
    folder = network.folder / "wallets"
    password = (folder / f"{name}.password").read_text()
    signer = LocalSigner.from_keystore(folder / f"{name}.keystore.json", password)
    return Wallet(network.folder, signer, token=network.token(name))
