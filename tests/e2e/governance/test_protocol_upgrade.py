"""The governor upgrades a running network's protocol level with the CLI, and payments continue."""

import json
import re
import subprocess
from pathlib import Path
from typing import Any

import pytest
from typer.testing import CliRunner

from localnet.network import run_tallystick, tallystick_command
from tallystick.cli.level import commands as protocol_upgrade
from tallystick.contracts.protocol_levels import NEWEST
from tallystick.errors import NotSent
from tallystick.testing import RunningNetwork
from tallystick.wallet.core.outcomes import Settled
from tallystick.wallet.core.required_level import describe_required_upgrade
from tallystick.wallet.core.upgrade_readiness import LEVEL_FEATURES
from tests.networks import run_network


def run_cli(network: RunningNetwork, *args: str, exit_code: int = 0) -> str:
    """Run `tallystick` in the network's directory and return its standard output."""
    command = tallystick_command(*args)
    result = subprocess.run(
        command, cwd=network.folder, capture_output=True, text=True, check=False
    )
    assert result.returncode == exit_code, result.stdout + result.stderr
    return result.stdout


def run_level_command(network: RunningNetwork, *args: str, exit_code: int = 0) -> dict[str, Any]:
    """Run `tallystick network level` and return its JSON output."""
    return dict(
        json.loads(run_cli(network, "network", "level", *args, "--json", exit_code=exit_code))
    )


@pytest.mark.parametrize("engine", ["pbft", "raft"])
def test_governor_upgrades_protocol_when_all_validators_are_ready(
    engine: Any, tmp_path: Path
) -> None:
    governor = ("--as", "central-bank")
    with run_network(tmp_path / "network", engine=engine, level=1) as network:
        network.fund(network.account("bank-a"), "10.00")
        status = run_level_command(network, "show", *governor)
        assert (status["level"], status["newest"], status["survives"]) == (1, NEWEST, 1)
        readiness = run_level_command(network, "ready", str(NEWEST + 1), *governor, exit_code=1)
        assert not readiness["enough"]
        assert len(readiness["missing"]) == 4

        assert run_level_command(network, "raise", "2", *governor)["outcome"] == "settled"
        assert not list(network.folder.glob("raise-*.json"))  # the outcome is known
        with network.blocking_wallet("bank-a") as bank:
            assert isinstance(bank.pay(network.account("bank-b"), "2.50", "USD"), Settled)
            assert bank.level().level == 2
        repeated = run_level_command(network, "raise", "2", *governor, exit_code=1)
        assert "the network is at protocol level 2" in repeated["error"]["sentence"]


def test_features_are_refused_until_the_network_is_upgraded(tmp_path: Path) -> None:
    limits = tmp_path / "limits.toml"
    limits.write_text('[[limit]]\nasset = "USD"\ntier = 3\none_payment = "7500.00"\n')
    with (
        run_network(tmp_path / "network", members=1, level=1) as network,
        network.blocking_wallet("central-bank") as governor,
    ):
        change = "change", str(limits), "--as", "central-bank", "--yes"
        refusal = run_tallystick(network.folder, *change, exit_codes=(2,))
        assert describe_required_upgrade(1) in " ".join(refusal.stderr.split())
        for level in 1, NEWEST - 1:
            network.raise_level(level)
            remedy = re.escape(describe_required_upgrade(level))
            with pytest.raises(NotSent, match=remedy):
                governor.redeem("1.00", "USD")
            with pytest.raises(NotSent, match=remedy):
                governor.queue_payment(network.account("bank-b"), "1.00", "USD")
        network.raise_level(NEWEST)
        assert governor.apply_change(limits)


def test_upgrade_to_latest_applies_all_levels_and_is_idempotent(tmp_path: Path) -> None:
    latest = ("raise", "--latest", "--as", "central-bank", "--id", "upgrade")
    with run_network(tmp_path / "network", level=1) as network:
        report = run_level_command(network, *latest)
        assert (report["level"], report["latest"]) == (NEWEST, NEWEST)
        upgrades = [(upgrade["level"], upgrade["outcome"]) for upgrade in report["upgrades"]]
        assert upgrades == [(number, "settled") for number in range(2, NEWEST + 1)]
        assert run_level_command(network, *latest) == report | {"upgrades": []}
        assert run_level_command(network, *latest, "--approvals", "unused.json")["upgrades"] == []
        assert not (network.folder / "unused.json").exists()


def test_upgrade_to_latest_with_approvals_prepares_only_next_level(tmp_path: Path) -> None:
    governor = ("--as", "central-bank")
    with run_network(tmp_path / "network", level=1) as network:
        request = run_level_command(
            network, "raise", "--latest", *governor, "--approvals", "next.json"
        )
        assert request["file"] == "next.json"
        assert run_level_command(network, "show", *governor)["level"] == 1
        run_cli(network, "approval", "sign", "next.json", *governor)
        run_cli(network, "approval", "send", "next.json", *governor)

        output = run_cli(network, "network", "level", "raise", "--latest", *governor)
        assert "level 2" not in output
        assert "upgrade to level 3: settled" in output
        assert output.endswith(f"the network is now at the latest protocol level ({NEWEST})\n")


def test_upgrade_to_latest_stops_at_first_unsupported_level(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(
        LEVEL_FEATURES, NEWEST + 1, ("a level that only the command's release knows",)
    )
    with run_network(tmp_path / "network", level=1) as network:
        monkeypatch.chdir(network.folder)
        args = ["raise", "--latest", "--as", "central-bank", "--json"]
        result = CliRunner().invoke(protocol_upgrade.app, args)
    report = json.loads(result.stdout)
    assert (result.exit_code, report["level"], report["latest"]) == (1, NEWEST, NEWEST + 1)
    assert len(report["upgrades"]) == NEWEST - 1
    assert f"ready for level {NEWEST + 1}" in report["error"]["sentence"]


@pytest.mark.parametrize("words", [[], ["2", "--latest"]])
def test_upgrade_command_requires_either_level_or_latest_option(words: list[str]) -> None:
    result = CliRunner().invoke(protocol_upgrade.app, ["raise", *words])
    assert result.exit_code == 2
    assert "specify either LEVEL" in result.output
