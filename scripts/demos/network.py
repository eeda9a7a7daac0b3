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
from localnet.network import BOOKS, OBSERVER, LocalNetwork, ScriptError, stop_left_over, tallystick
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
    ready_s: float = 45.0
    """How long to wait for each process to start."""
    latest_level: bool = True
    """Whether the network is upgraded to the latest protocol level before the demo starts."""
    found: Callable[[Path], LocalNetwork] | None = None
    """Creates the network in a directory that does not exist yet. If None, the current release
    creates it.
    """


def run_demo(
    stage: DemoConsole, options: argparse.Namespace, setting: DemoSetup, story: DemoScenario
) -> int:
    """Create a network, run a demo scenario on it and clean up. Return 0 if all checks passed."""
    began = time.monotonic()
    folder = options.folder.resolve()
    stage.console.print(f"[bold]Tallystick[/]: {setting.headline}")
    network = make_network(stage, folder, options, setting)
    finished = False
    try:
        finished, result = story(stage, network)
    finally:
        if not (options.keep and finished):
            network.stop()
    if options.json:
        options.json.write_text(json.dumps(result, indent=1) + "\n")
    stage.console.print(
        f"\n[dim]Finished in {time.monotonic() - began:.0f} seconds. The network's files are "
        f"in {folder}[/]"
    )
    if options.keep and finished:
        print_next_steps(stage, network)
    elif finished:
        stage.console.print("[dim]Add --keep to leave the network running and try it yourself.[/]")
    return 0 if finished else 1


def make_network(
    stage: DemoConsole, folder: Path, options: argparse.Namespace, setting: DemoSetup
) -> LocalNetwork:
    nodes = "one validator for each of four banks" + (
        ", plus a regulator's observer" if setting.observer else ""
    )
    stage.chapter(
        "Create a network", f"Generate the genesis file, keys and certificates. Start {nodes}."
    )
    stop_left_over(folder)
    if folder.exists():
        if not (folder / "genesis.json").is_file() and any(folder.iterdir()):
            raise ScriptError(
                f"{folder} is not empty and does not contain a network; choose another directory "
                "with --folder"
            )
        shutil.rmtree(folder)
    if setting.found is not None:
        network = setting.found(folder)
    else:
        network = LocalNetwork.init(
            folder, members=4, keep=options.keep, engine=options.engine, window_s=setting.window_s
        )
    stage.tell(f"genesis   {folder / 'genesis.json'}")
    names = [*network.members, *([OBSERVER] * setting.observer), *([BOOKS] * setting.books)]
    try:
        for name in names:
            network.start(name)
        with stage.progress("starting the nodes", len(names)) as bar:
            for name in names:
                network.wait_ready(name, setting.ready_s)
                bar.advance()
        if setting.latest_level:
            network.raise_level(NEWEST)
    except BaseException:
        network.stop()
        raise
    for name in names:
        what = ROLE_LABELS.get(name, "validator")
        stage.tell(
            f"{name:10} process {network.running[name].pid:<8} {network.endpoint(name)[0]}   [dim]{what}[/]"
        )
    return network


@dataclass(frozen=True, slots=True)
class Terminal:
    """Runs `tallystick` commands in the network's directory, and prints each command and its
    output.
    """

    stage: DemoConsole
    folder: Path

    def run(self, *words: str, last: int = 0) -> tuple[int, str]:
        """Run a command and return its exit status and output. Print the last `last` lines of the
        output, or all lines if `last` is 0.
        """
        self.stage.command(f"tallystick {shlex.join(words)}")
        run = subprocess.run(
            tallystick(*words), capture_output=True, text=True, check=False, cwd=self.folder
        )
        said = (run.stdout + run.stderr).strip()
        self.stage.quote("\n".join(said.splitlines()[-last:]))
        return run.returncode, said

    def verify(self, path: Path, what: str) -> bool:
        """Check that a receipt or proof verifies offline, and that it fails after one byte is
        changed.
        """
        name = str(path.relative_to(self.folder))
        code, _ = self.run("receipt", "verify", name, "--genesis", "genesis.json")
        held = self.stage.check(code == 0, f"{what} verifies")
        changed = path.with_stem(f"{path.stem}-changed")
        changed.write_bytes(with_a_changed_byte(path.read_bytes()))
        name = str(changed.relative_to(self.folder))
        code, _ = self.run("receipt", "verify", name, "--genesis", "genesis.json", last=1)
        return (
            self.stage.check(
                code == 1, f"with one byte changed, verification fails as it should (exit {code})"
            )
            and held
        )


def with_a_changed_byte(document: bytes) -> bytes:
    """Return `document` with one digit changed in the middle of its longest hex string."""
    runs = [
        run for run in document.split(b'"') if len(run) >= 64 and not run.strip(b"0123456789abcdef")
    ]
    longest = max(runs, key=len)
    at = document.index(longest) + len(longest) // 2
    digit = b"1" if document[at : at + 1] == b"0" else b"0"
    return document[:at] + digit + document[at + 1 :]


def print_next_steps(stage: DemoConsole, network: LocalNetwork) -> None:
    here, command = network.folder, Path(sys.executable).with_name("tallystick")
    roots = {entry["name"]: entry["root_account"] for entry in network.document["participants"]}
    stage.console.print("\n[bold]The network is still running[/]")
    for name in sorted(network.running):
        stage.tell(f"{name:10} {network.endpoint(name)[0]}")
    stage.console.print("\n[bold]Try next[/]")
    for line in (
        f"cd {here}",
        f"{command} status --token-file tokens/regulator.jwt",
        f"{command} issue {roots['bank-a']} 100.00 USD --as central-bank",
        f"{command} pay {roots['bank-b']} 12.50 USD --as bank-a",
        f"{command} account history --as bank-b",
    ):
        stage.command(line)
    if BOOKS in network.running:
        stage.console.print("\n[bold]Open the web pages[/]")
        stage.tell(
            f"{network.endpoint(BOOKS)[0]}/   (your browser will warn about the demo's certificate)"
        )
        stage.tell(f"sign in with the token in {here}/tokens/bank-a.jwt or regulator.jwt")
    stage.console.print("\n[bold]Stop the network[/]")
    stage.command(f"kill $(cat {here}/pids)")


def money(amount_minor: int) -> str:
    return f"{amount_minor // 100:,}.{amount_minor % 100:02}"


def root_wallet(network: LocalNetwork, name: str) -> Wallet:
    """Return an unopened wallet for a participant's root account."""
    folder = network.folder / "wallets"
    password = (folder / f"{name}.password").read_text()
    signer = LocalSigner.from_keystore(folder / f"{name}.keystore.json", password)
    return Wallet(network.folder, signer, token=network.token(name))
