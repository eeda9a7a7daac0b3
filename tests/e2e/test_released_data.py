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

from localnet.network import BOOKS, OBSERVER, LocalNetwork, find_free_ports, tallystick_command
from tallystick.cli.bootstrap.tokens import issue_token, load_issuer
from tallystick.contracts.protocol_levels import NEWEST
from tallystick.network.wire.genesis import chain_of, genesis_from_json, genesis_hash
from tallystick.server.auth.tokens import Scope

RELEASED = Path(__file__).resolve().parents[3] / "shared" / "released"
ARCHIVES = ("f95818e/pbft", "f95818e/raft", "96f61fa/pbft", "96f61fa/raft", "72ae21c/level-3")
"""The stored networks, by the commit of their release. The last one has a single validator."""
PORT_COUNT = 20
READY_TIMEOUT_S = 180


class ArchivedNetwork(LocalNetwork):
    """The archived network, in which bank-b has rejoined with its spare id."""

    def node_folder(self, name: str) -> Path:
        return super().node_folder("bank-b-501" if name == "bank-b" else name)

    def list_node_names(self) -> list[str]:
        """Return the names of the validators and the observer."""
        names = ("bank-a", "bank-b", "bank-c", "bank-d", OBSERVER)
        return [name for name in names if self.node_folder(name).is_dir()]

    def run_cli(self, command: str) -> str:
        """Run a command in the network directory, assert that it succeeds, and return its
        output.
        """
        completed = subprocess.run(
            tallystick_command(*command.split()),
            cwd=self.folder,
            capture_output=True,
            text=True,
            check=False,
        )
        assert completed.returncode == 0, f"{command}\n{completed.stdout}{completed.stderr}"
        return completed.stdout


def reassign_ports(folder: Path, old_base_port: int) -> None:
    """Reassign the network's ports to ones that are free on this machine."""
    new_base_port = int(os.environ.get("TALLYSTICK_TEST_PORT", "0")) or find_free_ports(PORT_COUNT)

    def shift_port(number: re.Match[str]) -> str:
        port = int(number[0])
        return (
            str(port - old_base_port + new_base_port)
            if old_base_port <= port < old_base_port + PORT_COUNT
            else number[0]
        )

    files = folder / "network.json", *folder.glob("*/*/node.toml"), *folder.glob("books/books.toml")
    for path in files:
        path.write_text(re.sub(r"\b\d{5}\b", shift_port, path.read_text()))


def renew_token(
    network: LocalNetwork, name: str, scopes: frozenset[Scope], bank: int | None
) -> None:
    """Issue a new token, because the archived ones expire after a year."""
    genesis = genesis_from_json((network.folder / "genesis.json").read_bytes())
    key = load_issuer(network.folder / "tokens")
    until_s = int(time.time()) + 86_400
    token = issue_token(key, chain_of(genesis_hash(genesis)), name, scopes, bank, until_s, ())
    (network.folder / "tokens" / f"{name}.jwt").write_text(token)


@pytest.fixture(params=ARCHIVES)
def network(
    request: pytest.FixtureRequest, tmp_path: Path
) -> Iterator[tuple[ArchivedNetwork, str]]:
    """The archived network with its validators and observer running, and a payment that must
    settle.
    """
    archive = RELEASED / f"{request.param}.tar.xz"
    if not archive.is_file():
        pytest.skip(f"no data of that release at {archive}")
    shutil.unpack_archive(archive, tmp_path)
    expected = json.loads((archive.parent / "expected.json").read_text())[
        archive.name.partition(".")[0]
    ]
    reassign_ports(tmp_path, expected["port"])
    archived = ArchivedNetwork(tmp_path)
    banks = {
        participant["name"]: participant["id"]
        for participant in json.loads((tmp_path / "genesis.json").read_text())["participants"]
    }
    for bank in ("central-bank", "bank-a"):
        renew_token(archived, bank, frozenset({Scope.SUBMIT, Scope.READ_OWN}), banks[bank])
    renew_token(archived, OBSERVER, frozenset({Scope.READ_ALL}), None)
    try:
        names = archived.list_node_names() + [BOOKS] * (tmp_path / BOOKS).is_dir()
        for name in names:
            archived.start(name)
        for name in names:
            archived.wait_ready(name, READY_TIMEOUT_S)
        commands = (step["run"] for step in expected["payments"][0])
        yield archived, next(command for command in commands if command.startswith("pay "))
    finally:
        archived.stop()


@pytest.mark.timeout(900)
def test_archived_network_upgrades_to_latest_level(
    network: tuple[ArchivedNetwork, str],
) -> None:
    running, payment = network
    running.raise_to_latest_level()
    running.run_cli(payment)
    running.wait_for_same_state(running.list_node_names(), READY_TIMEOUT_S)
    assert {running.status(name)["level"] for name in running.list_node_names()} == {NEWEST}
    unpruned = "bank-c" if "bank-c" in running.list_node_names() else "bank-a"
    assert running.signal(unpruned, signal.SIGTERM, READY_TIMEOUT_S) == 0
    running.run_cli(f"ledger verify --config nodes/{unpruned}/node.toml --level execute")
