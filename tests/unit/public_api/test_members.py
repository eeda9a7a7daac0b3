"""Tests with real nodes, TLS and disks in which a validator rejoins under its spare id while
payments continue without loss.
"""

from pathlib import Path

import pytest
from msgspec import structs
from typer.testing import CliRunner

from localnet.waiting import wait_until
from tallystick import Settled, verify_receipt
from tallystick.cli.members import commands as membership
from tallystick.deploy.validator.spare_node import PreparedSpare, prepare_spare
from tallystick.node.config import load_config
from tallystick.testing import RunningNetwork, free_base_port
from tallystick.wallet.blocking import BlockingWallet
from tallystick.wallet.core.required_level import REQUIRED_LEVEL
from tallystick.wallet.transport.network_file import EndpointEntry
from tests.networks import NetworkAtLevel
from tests.unit.public_api.validator_commands import read_epochs, wait_for_epoch

OLD_ID, SPARE_ID = 1, 501
"""The validator id and spare id of bank-b."""


def network_with_spare(folder: Path, level: int) -> tuple[RunningNetwork, PreparedSpare]:
    """Return a network of four validators that trust the spare's TLS key, and the prepared
    spare.
    """
    network = NetworkAtLevel(folder, level)
    port = free_base_port(2)
    old_config = load_config(folder / "nodes" / "bank-b" / "node.toml")
    prepared = prepare_spare(
        old_config, SPARE_ID, folder / "nodes" / "bank-b-spare", port, port + 1
    )
    for name in ("bank-a", "bank-c", "bank-d", "bank-b"):
        with (folder / "nodes" / name / "node.toml").open("a") as file:
            file.write("\n" + prepared.peer)
    return network, prepared


def pay_and_verify(wallet: BlockingWallet, network: RunningNetwork, count: int) -> int:
    epochs_proven = 0
    for _ in range(count):
        outcome = wallet.pay(network.account("bank-c"), "1.00", "USD")
        assert isinstance(outcome, Settled)
        assert outcome.receipt is not None
        assert verify_receipt(outcome.receipt, network.file.genesis).ok
        epochs_proven = len(outcome.receipt.block.epochs)
    return epochs_proven


def activate_spare(network: RunningNetwork, prepared: PreparedSpare) -> None:
    """Activate the spare through the CLI, as the bank's operator would."""
    args = ["activate-spare", "--member", str(OLD_ID), "--spare", str(SPARE_ID), "--json"]
    args += ["--vote-key", prepared.keys.vote_key.hex()]
    args += ["--tls-key-hash", prepared.keys.tls_key_hash.hex()]
    args += ["--checkpoint-key", prepared.keys.checkpoint_argument]
    args += ["--network", str(network.folder / "network.json"), "--as", "bank-b"]
    result = CliRunner().invoke(membership.app, args)
    assert result.exit_code == 0, result.output


def add_spare_to_network_file(network: RunningNetwork, prepared: PreparedSpare) -> None:
    """List the spare instead of bank-b's lost node, so that wallets can ask for its readiness."""
    config = load_config(network.folder / "nodes" / "bank-b-spare" / "node.toml")
    endpoints = list(network.file.endpoints)
    url = f"{endpoints[OLD_ID].url.rpartition(':')[0]}:{config.api_port}"
    endpoints[OLD_ID] = EndpointEntry("spare", url, prepared.keys.tls_key_hash.hex(), SPARE_ID)
    network.file = structs.replace(network.file, endpoints=tuple(endpoints))


@pytest.mark.parametrize("level", [1, REQUIRED_LEVEL])
def test_bank_with_lost_disk_rejoins_under_spare_id(tmp_path: Path, level: int) -> None:
    network, prepared = network_with_spare(tmp_path / "network", level)
    network.start()
    try:
        network.fund(network.account("bank-a"), "100.00")
        network.stop_node("bank-b")  # its disk is permanently lost
        with network.blocking_wallet("bank-a") as bank:
            assert pay_and_verify(bank, network, 3) == 0
            activate_spare(network, prepared)
            voters = ("bank-a", "bank-c", "bank-d", "bank-b-spare")
            wait_for_epoch(network, 1, *voters)
            assert pay_and_verify(bank, network, 3) == 1
            # A quorum needs three of the four validators, so the spare's vote is now required.
            network.stop_node("bank-d")
            assert pay_and_verify(bank, network, 3) == 1
            network.start_node("bank-d")
            wait_for_epoch(network, 1, "bank-d")
        spare = network._nodes["bank-b-spare"]
        assert spare.driver.status().node == SPARE_ID
        # A node started from the old disk cannot connect to any peer, because its identity was
        # removed.
        peer_links = [network._nodes[name].connections for name in ("bank-c", "bank-d")]
        refused_before = max(links.counters.refused for links in peer_links)
        network.start_node("bank-b")
        wait_until(
            lambda: all(links.counters.refused > refused_before + 1 for links in peer_links),
            "bank-b did not dial, or was not refused",
        )
        assert network._nodes["bank-b"].connections.connected_peers == ()
        assert read_epochs(network, "bank-b") == {0}
        with network.blocking_wallet("bank-c") as reader:
            assert reader.balance(confirmed=True).amounts["USD"] == 9
        # An upgrade needs all four validators, so the spare has made it possible.
        network.stop_node("bank-b")
        add_spare_to_network_file(network, prepared)
        network.raise_to_latest_level()
        with network.blocking_wallet("bank-c") as reader:
            assert reader.level().level == REQUIRED_LEVEL
    finally:
        network.close()
