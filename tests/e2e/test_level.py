"""The governor upgrades a running network's protocol level with the CLI, and payments continue."""

import json
import subprocess
from pathlib import Path
from typing import Any

import pytest
from typer.testing import CliRunner

from localnet.network import tallystick
from tallystick.contracts.protocol_levels import NEWEST
from tallystick.testing import RunningNetwork, running_network
from tallystick.wallet.cli import protocol_upgrade
from tallystick.wallet.core.outcomes import Settled
from tallystick.wallet.core.upgrade_readiness import LEVEL_FEATURES


def run(network: RunningNetwork, *words: str, exits: int = 0) -> str:
    """Run `tallystick` in the network's directory and return its standard output."""
    command = tallystick(*words)
    done = subprocess.run(command, cwd=network.folder, capture_output=True, text=True, check=False)
    assert done.returncode == exits, done.stdout + done.stderr
    return done.stdout


def level(network: RunningNetwork, *words: str, exits: int = 0) -> dict[str, Any]:
    """Run `tallystick network level` and return its JSON output."""
    return dict(json.loads(run(network, "network", "level", *words, "--json", exits=exits)))


@pytest.mark.parametrize("engine", ["pbft", "raft"])
def test_the_governor_raises_the_level_once_all_members_are_ready(
    engine: Any, tmp_path: Path
) -> None:
    governor = ("--as", "central-bank")
    with running_network(tmp_path / "network", engine=engine) as network:
        network.fund(network.account("bank-a"), "10.00")
        shown = level(network, "show", *governor)
        assert (shown["level"], shown["newest"], shown["survives"]) == (1, NEWEST, 1)
        refused = level(network, "ready", str(NEWEST + 1), *governor, exits=1)
        assert not refused["enough"]
        assert len(refused["missing"]) == 4

        assert level(network, "raise", "2", *governor)["outcome"] == "settled"
        assert not list(network.folder.glob("raise-*.json"))  # the outcome is known
        with network.blocking_wallet("bank-a") as bank:
            assert isinstance(bank.pay(network.account("bank-b"), "2.50", "USD"), Settled)
            assert bank.level().level == 2
        again = level(network, "raise", "2", *governor, exits=1)
        assert "the network is at protocol level 2" in again["error"]["sentence"]


def test_raise_latest_performs_every_missing_upgrade_and_then_does_nothing(tmp_path: Path) -> None:
    latest = ("raise", "--latest", "--as", "central-bank", "--id", "upgrade")
    with running_network(tmp_path / "network") as network:
        report = level(network, *latest)
        assert (report["level"], report["latest"]) == (NEWEST, NEWEST)
        upgrades = [(each["level"], each["outcome"]) for each in report["upgrades"]]
        assert upgrades == [(each, "settled") for each in range(2, NEWEST + 1)]
        assert level(network, *latest) == report | {"upgrades": []}
        assert level(network, *latest, "--approvals", "unused.json")["upgrades"] == []
        assert not (network.folder / "unused.json").exists()


def test_raise_latest_with_approvals_prepares_only_the_next_upgrade(tmp_path: Path) -> None:
    governor = ("--as", "central-bank")
    with running_network(tmp_path / "network") as network:
        request = level(network, "raise", "--latest", *governor, "--approvals", "next.json")
        assert request["file"] == "next.json"
        assert level(network, "show", *governor)["level"] == 1
        run(network, "approval", "sign", "next.json", *governor)
        run(network, "approval", "send", "next.json", *governor)

        shown = run(network, "network", "level", "raise", "--latest", *governor)
        assert "level 2" not in shown
        assert "upgrade to level 3: settled" in shown
        assert shown.endswith(f"the network is now at the latest protocol level ({NEWEST})\n")


def test_raise_latest_stops_at_the_first_level_that_validators_are_not_ready_for(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(
        LEVEL_FEATURES, NEWEST + 1, ("a level that only the command's release knows",)
    )
    with running_network(tmp_path / "network") as network:
        monkeypatch.chdir(network.folder)
        words = ["raise", "--latest", "--as", "central-bank", "--json"]
        result = CliRunner().invoke(protocol_upgrade.app, words)
    report = json.loads(result.stdout)
    assert (result.exit_code, report["level"], report["latest"]) == (1, NEWEST, NEWEST + 1)
    assert len(report["upgrades"]) == NEWEST - 1
    assert f"ready for level {NEWEST + 1}" in report["error"]["sentence"]


@pytest.mark.parametrize("words", [[], ["2", "--latest"]])
def test_raise_requires_either_a_level_or_latest(words: list[str]) -> None:
    result = CliRunner().invoke(protocol_upgrade.app, ["raise", *words])
    assert result.exit_code == 2
    assert "specify either LEVEL" in result.output
