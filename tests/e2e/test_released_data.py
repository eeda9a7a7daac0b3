"""Data stored by earlier releases opens, upgrades to the latest protocol level, and keeps working.
Skipped if the data is missing.
"""

import json
import os
import re
import shutil
import signal
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from localnet.network import BOOKS, OBSERVER, LocalNetwork, free_ports, tallystick
from tallystick.cli.bootstrap.tokens import issue, load_issuer
from tallystick.contracts.protocol_levels import NEWEST
from tallystick.network.wire.genesis import chain_of, genesis_from_json, genesis_hash
from tallystick.server.auth.tokens import Scope

RELEASED = Path(__file__).resolve().parents[3] / "shared" / "released"
ARCHIVES = ("f95818e/pbft", "f95818e/raft", "96f61fa/pbft", "96f61fa/raft", "72ae21c/level-3")
"""The stored networks, by the commit of their release. The last one has a single validator."""
PORTS = 20
READY_S = 180


class Released(LocalNetwork):
    """The archived network, in which bank-b has rejoined with its spare id."""

    def folder_of(self, name: str) -> Path:
        return super().folder_of("bank-b-501" if name == "bank-b" else name)

    def nodes(self) -> list[str]:
        """Return the names of the validators and the observer."""
        names = ("bank-a", "bank-b", "bank-c", "bank-d", OBSERVER)
        return [name for name in names if self.folder_of(name).is_dir()]

    def say(self, command: str) -> str:
        """Run a command in the network directory, assert that it succeeds, and return its
        output.
        """
        done = subprocess.run(
            tallystick(*command.split()),
            cwd=self.folder,
            capture_output=True,
            text=True,
            check=False,
        )
        assert done.returncode == 0, f"{command}\n{done.stdout}{done.stderr}"
        return done.stdout


def move(folder: Path, old: int) -> None:
    """Reassign the network's ports to ones that are free on this machine."""
    first = int(os.environ.get("TALLYSTICK_TEST_PORT", "0")) or free_ports(PORTS)

    def moved(number: re.Match[str]) -> str:
        port = int(number[0])
        return str(port - old + first) if old <= port < old + PORTS else number[0]

    files = folder / "network.json", *folder.glob("*/*/node.toml"), *folder.glob("books/books.toml")
    for path in files:
        path.write_text(re.sub(r"\b\d{5}\b", moved, path.read_text()))


def renew_token(network: LocalNetwork, name: str, scopes: frozenset[Scope], bank: int | None) -> None:  # fmt: skip
    """Issue a new token, because the archived ones expire after a year."""
    genesis = genesis_from_json((network.folder / "genesis.json").read_bytes())
    key = load_issuer(network.folder / "tokens")
    until_s = int(time.time()) + 86_400
    made = issue(key, chain_of(genesis_hash(genesis)), name, scopes, bank, until_s, ())
    (network.folder / "tokens" / f"{name}.jwt").write_text(made)


@pytest.fixture(params=ARCHIVES)
def network(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[tuple[Released, str]]:
    """The archived network with its validators and observer running, and a payment that must
    settle.
    """
    archive = RELEASED / f"{request.param}.tar.xz"
    if not archive.is_file():
        pytest.skip(f"no data of that release at {archive}")
    shutil.unpack_archive(archive, tmp_path)
    expected = json.loads((archive.parent / "expected.json").read_text())[archive.name.partition(".")[0]]  # fmt: skip
    move(tmp_path, expected["port"])
    made = Released(tmp_path)
    banks = {each["name"]: each["id"] for each in json.loads((tmp_path / "genesis.json").read_text())["participants"]}  # fmt: skip
    for bank in ("central-bank", "bank-a"):
        renew_token(made, bank, frozenset({Scope.SUBMIT, Scope.READ_OWN}), banks[bank])
    renew_token(made, OBSERVER, frozenset({Scope.READ_ALL}), None)
    try:
        names = made.nodes() + [BOOKS] * (tmp_path / BOOKS).is_dir()
        for name in names:
            made.start(name)
        for name in names:
            made.wait_ready(name, READY_S)
        commands = (step["run"] for step in expected["payments"][0])
        yield made, next(each for each in commands if each.startswith("pay "))
    finally:
        made.stop()


@pytest.mark.campaign
@pytest.mark.timeout(900)
def test_what_a_release_has_stored_goes_on_at_the_newest_level(
    network: tuple[Released, str],
) -> None:
    running, payment = network
    running.raise_to_latest_level()
    running.say(payment)
    running.wait_same_state(running.nodes(), READY_S)
    assert {running.status(name)["level"] for name in running.nodes()} == {NEWEST}
    unpruned = "bank-c" if "bank-c" in running.nodes() else "bank-a"
    assert running.signal(unpruned, signal.SIGTERM, READY_S) == 0
    running.say(f"ledger verify --config nodes/{unpruned}/node.toml --level execute")
