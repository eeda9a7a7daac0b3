"""The governor raises the level of a running network by the command, and payments go on."""

import json
import subprocess
from pathlib import Path
from typing import Any

import pytest

from localnet.network import tallystick
from tallystick.contracts.protocol_levels import NEWEST
from tallystick.testing import RunningNetwork, running_network
from tallystick.wallet.core.outcomes import Settled


def level(network: RunningNetwork, *words: str, exits: int = 0) -> dict[str, Any]:
    """What `tallystick network level` answers in the network's folder."""
    command = tallystick("network", "level", *words, "--json")
    done = subprocess.run(command, cwd=network.folder, capture_output=True, text=True, check=False)
    assert done.returncode == exits, done.stdout + done.stderr
    return dict(json.loads(done.stdout))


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
        assert not list(network.folder.glob("raise-*.json"))  # its end is known
        with network.blocking_wallet("bank-a") as bank:
            assert isinstance(bank.pay(network.account("bank-b"), "2.50", "USD"), Settled)
            assert bank.level().level == 2
        again = level(network, "raise", "2", *governor, exits=1)
        assert "the network is at protocol level 2" in again["error"]["sentence"]
