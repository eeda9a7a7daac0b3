"""Launches separately founded networks whose parties mail their files and repeat the command."""

import asyncio
import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path

import pytest
from typer.testing import CliRunner, Result

from tallystick.cli.bootstrap.commands import network_app
from tallystick.cli.founding.node_process import is_node_running
from tallystick.cli.founding.party_folder import PartyFolder
from tallystick.cli.members.commands import app as members_app
from tallystick.cli.node.commands import node_app
from tallystick.contracts.protocol_levels import NEWEST
from tallystick.testing import free_base_port
from tallystick.wallet.client import Wallet
from tallystick.wallet.transport.descriptor_file import read_descriptor

pytestmark = pytest.mark.timeout(400)

DEADLINE_S = 180


class Ceremony:
    """Parties that each have a private folder and their own copy of the exchange folder."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.founders: tuple[str, ...] = ()

    def run(self, *args: object) -> Result:
        group, *words = map(str, args)
        app = {"node": node_app, "network": network_app, "members": members_app}[group]
        return CliRunner().invoke(app, words, catch_exceptions=False)

    def require(self, *args: object) -> None:
        result = self.run(*args)
        assert result.exit_code == 0, result.output

    def inbox(self, name: str) -> Path:
        return self.root / f"{name}-inbox"

    def mail_files(self, sender: str) -> None:
        for name in set(self.founders) - {sender}:
            shutil.copytree(self.inbox(sender), self.inbox(name), dirs_exist_ok=True)

    def describe(self, name: str, source: Path, *options: object) -> None:
        port = free_base_port(3)
        ports = "--peer-port", port, "--api-port", port + 1, "--books-port", port + 2
        identity = "--as", name, "--folder", self.root / name, "--host", "127.0.0.1"
        self.require("network", "describe", source, *identity, *ports, *options)

    def countersign(self, founders: tuple[str, ...], *terms: str) -> None:
        self.founders = founders
        self.require("network", "charter", self.inbox(founders[0]), "--name", "test", *terms)
        self.mail_files(founders[0])
        for name in founders:
            self.describe(name, self.inbox(name))
            self.mail_files(name)
        for name in founders:
            folders = self.inbox(name), "--folder", self.root / name
            self.require("network", "countersign", *folders, "--yes")
            self.mail_files(name)

    def launch_arguments(self, name: str) -> list[str]:
        exchange = [str(self.inbox(name))] if name in self.founders else []
        return ["network", "launch", *exchange, "--folder", str(self.root / name)]

    def launch_in_new_process(self, name: str, timeout_s: int) -> subprocess.CompletedProcess[str]:
        command = [sys.executable, "-m", "tallystick", *self.launch_arguments(name)]
        return subprocess.run(
            [*command, "--timeout", str(timeout_s)], capture_output=True, text=True, check=False
        )

    def advance(self, name: str) -> Result:
        """Perform the steps that are possible now, and mail the resulting files."""
        result = self.run(*self.launch_arguments(name), "--no-start", "--timeout", 0, "--json")
        if name in self.founders:
            self.mail_files(name)
        return result

    def finish(self, *names: str) -> None:
        wait_until(lambda: {self.advance(name).exit_code for name in names} == {0})

    def connect(self, name: str, token: str = "") -> Wallet:
        folder = PartyFolder.load(self.root / name)
        return Wallet(
            folder.path, folder.open_root_keys()[0], token=folder.read_token(token or name)
        )

    def has_public_seed(self, name: str, participant: int, seed: bytes, token: str = "") -> bool:
        async def read_seed() -> bool:
            async with self.connect(name, token) as wallet:
                controls = await wallet.controls(wallet.terms.root_account(participant))
                return controls.proof.controls.key.endswith(seed)

        return asyncio.run(read_seed())

    def stop_nodes(self) -> None:
        for pid_file in self.root.glob("*/node/node.pid"):
            with suppress(ProcessLookupError):
                os.kill(int(pid_file.read_text()), signal.SIGKILL)


def wait_until(condition: Callable[[], bool]) -> None:
    deadline_s = time.monotonic() + DEADLINE_S
    while not condition():
        assert time.monotonic() < deadline_s
        time.sleep(0.2)


@pytest.fixture
def ceremony(tmp_path: Path) -> Iterator[Ceremony]:
    parties = Ceremony(tmp_path)
    try:
        yield parties
    finally:
        parties.stop_nodes()


def test_multisig_governor_launches_network_by_exchanging_files(ceremony: Ceremony) -> None:
    terms = "--validator alpha --bank beta:alpha --governor alpha --governor beta --asset USD"
    ceremony.countersign(("alpha", "beta"), *terms.split())
    first_attempt = ceremony.launch_in_new_process("alpha", 0)
    assert first_attempt.returncode == 1
    assert "still waiting for" in first_attempt.stderr
    wait_until(lambda: "1 of beta to sign" in ceremony.advance("alpha").stderr)
    seeds = {
        bank.name: (bank.id, bank.seed)
        for bank in ceremony.connect("alpha").network.genesis.participants
    }

    ceremony.finish("beta", "alpha")

    assert json.loads(ceremony.advance("beta").stdout)["level"] == NEWEST
    assert not ceremony.has_public_seed("alpha", *seeds["alpha"])
    assert not ceremony.has_public_seed("beta", *seeds["beta"])
    assert not ceremony.has_public_seed("alpha", *seeds["governor"], token="governor")


def test_new_bank_can_launch_after_its_admission(ceremony: Ceremony) -> None:
    terms = "--validator alpha --bank central:alpha --governor central --asset USD"
    terms += " --engine raft"  # PBFT cannot grow from one validator to two
    ceremony.countersign(("alpha", "central"), *terms.split())
    ceremony.launch_in_new_process("alpha", 0)
    ceremony.finish("alpha", "central")
    config, invitation = ceremony.root / "alpha/node/node.toml", ceremony.root / "invitation.json"
    ceremony.require("node", "invite", "--config", config, "--out", invitation)
    ceremony.describe("echo", invitation, "--bank-id", 3, "--node-id", 1)
    file = ceremony.root / "echo.descriptor.json"
    descriptor = read_descriptor(file)
    ceremony.require("node", "add-peer", file, "--config", config)
    os.kill(int(config.with_name("node.pid").read_text()), signal.SIGHUP)
    echo_config = ceremony.root / "echo/node/node.toml"

    def start_echo_node() -> bool:
        ceremony.launch_in_new_process("echo", 0)
        return echo_config.with_name("node.pid").exists()

    wait_until(start_echo_node)
    wait_until(lambda: "the governor to admit echo" in ceremony.advance("echo").stderr)
    assert is_node_running(echo_config)
    assert "joined at height" not in echo_config.with_name("node.log").read_text()

    async def admit_bank() -> None:
        async with ceremony.connect("central") as governor:
            assert await governor.admit_bank(descriptor.entry)

    asyncio.run(admit_bank())
    wait_until(lambda: "make the node of echo a validator" in ceremony.advance("echo").stderr)
    ceremony.require(*ceremony.launch_arguments("echo"), "--start-only")
    assert ceremony.has_public_seed("echo", 3, descriptor.seed)
    governor = "--network", ceremony.root / "central", "--as", "central"
    ceremony.require(
        "members", "change", "--joining", echo_config.with_name("card.json"), *governor
    )
    ceremony.finish("echo")
    assert not ceremony.has_public_seed("echo", 3, descriptor.seed)


def test_launch_reports_why_its_node_exits(ceremony: Ceremony) -> None:
    ceremony.countersign(
        ("alpha",), "--validator", "alpha", "--governor", "alpha", "--asset", "USD"
    )
    port = PartyFolder.load(ceremony.root / "alpha").settings.peer_port
    with socket.create_server(("127.0.0.1", port)):
        result = ceremony.launch_in_new_process("alpha", DEADLINE_S)
    assert result.returncode == 1
    assert "the node exited with code 1" in result.stderr
    assert str(port) in result.stderr
