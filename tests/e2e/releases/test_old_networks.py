"""What an operator can do with nodes or a protocol level from before the previous release."""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from localnet.errors import ScriptError
from localnet.network import LocalNetwork, run_tallystick
from localnet.releases import CURRENT_PYTHON, MixedNetwork, unpack_previous_release
from localnet.waiting import TIMEOUT_S, wait_until
from tallystick.contracts.protocol_levels import NEWEST
from tests.selection import mark_long_after

UNSUPPORTED_RELEASE = "c512541", "0.5.0"
LAGGARD, LAGGARD_ID = "bank-b", 1
"""bank-a dials this validator, and it dials bank-c and bank-d."""
OTHERS = "bank-a", "bank-c", "bank-d"
AS_GOVERNOR = "--as", "central-bank"


@pytest.fixture
def mixed_network(tmp_path: Path) -> Iterator[MixedNetwork]:
    """A stopped network on which every node but one has been upgraded from 0.5.0."""
    try:
        python = unpack_previous_release(tmp_path, *UNSUPPORTED_RELEASE)
    except ScriptError as error:
        pytest.skip(str(error))
    network = MixedNetwork.found(tmp_path / "network", python, "pbft", auditor=False)
    network.python_by_node |= dict.fromkeys(OTHERS, CURRENT_PYTHON)
    yield network
    network.stop()


def wait_for_refusal(network: MixedNetwork, name: str) -> None:
    remedy = f"connects only to release 0.6.0 or later; upgrade node {LAGGARD_ID}"
    log = network.running[name].log
    wait_until(lambda: remedy in log.read_text(), f"{name} has not logged the refusal")


@pytest.mark.allow_lag
def test_node_of_0_5_0_is_refused_until_it_is_upgraded(mixed_network: MixedNetwork) -> None:
    network = mixed_network
    for name in network.members:
        network.start(name)
    for name in network.members:
        wait_for_refusal(network, name)
    for name in OTHERS:
        network.wait_ready(name)
    assert "link up" not in network.running[LAGGARD].log.read_text()
    assert network.status(LAGGARD)["height"] == 0

    network.replace(LAGGARD, CURRENT_PYTHON, ready_s=TIMEOUT_S)
    network.raise_level()  # needs all four validators
    network.wait_for_same_state(network.members)


@pytest.mark.parametrize("engine", mark_long_after(["pbft", "raft"], 1))
def test_level_1_network_replaces_a_dead_validator_and_is_raised(engine, tmp_path: Path) -> None:
    network = LocalNetwork.init_at_genesis(tmp_path / "network", engine=engine)
    folder, raise_level = network.folder, ("network", "level", "raise", "--latest", *AS_GOVERNOR)
    try:
        network.start_all(observer=False, level=1)
        network.kill(LAGGARD)
        run_tallystick(folder, *raise_level, exit_codes=(1,))
        assert {status["level"] for status in network.fetch_statuses()} == {1}

        config = network.node_folder(LAGGARD) / "node.toml"
        options = f"--config={config}", "--spare=501", "--as", LAGGARD
        run_tallystick(folder, "members", "replace", *options)
        network.start(LAGGARD)
        network.wait_ready(LAGGARD)
        run_tallystick(folder, *raise_level)
        network.wait_for_level(NEWEST)

        assert {member["id"] for member in network.status(LAGGARD)["members"]} == {0, 2, 3, 501}
        issue = (
            "issue",
            network.root_accounts[LAGGARD],
            "1.00",
            "USD",
            "--id=laggard",
            *AS_GOVERNOR,
            "--json",
        )
        assert json.loads(run_tallystick(folder, *issue).stdout)["outcome"] == "settled"
    finally:
        network.stop()
