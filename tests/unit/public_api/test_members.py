"""Tests with real nodes, TLS and disks in which a validator rejoins under its spare id while
payments continue without loss.
"""

import time
from collections.abc import Callable
from pathlib import Path

from typer.testing import CliRunner

from tallystick import Settled, verify_receipt
from tallystick.cli.bootstrap.spare_node import PreparedSpare, prepare_spare
from tallystick.node.config import load_config
from tallystick.testing import RunningNetwork, free_base_port
from tallystick.wallet.blocking import BlockingWallet
from tallystick.wallet.cli import membership

OLD, SPARE = 1, 501
"""The validator id and spare id of bank-b."""
PATIENCE_S = 120.0


def network_with_spare(folder: Path) -> tuple[RunningNetwork, PreparedSpare]:
    """Return a network of four validators that trust the spare's TLS key, and the prepared
    spare.
    """
    network = RunningNetwork(folder)
    port = free_base_port(2)
    old = load_config(folder / "nodes" / "bank-b" / "node.toml")
    made = prepare_spare(old, SPARE, folder / "nodes" / "bank-b-spare", port, port + 1)
    for name in ("bank-a", "bank-c", "bank-d", "bank-b"):
        with (folder / "nodes" / name / "node.toml").open("a") as file:
            file.write("\n" + made.peer)
    return network, made


def epochs(network: RunningNetwork, *names: str) -> set[int]:
    return {network._nodes[name].driver.status().epoch for name in names}


def wait_until(fulfilled: Callable[[], bool], what: str) -> None:
    end = time.monotonic() + PATIENCE_S
    while not fulfilled():
        assert time.monotonic() < end, what
        time.sleep(0.05)


def wait_for_epoch(network: RunningNetwork, epoch: int, *names: str) -> None:
    wait_until(lambda: epochs(network, *names) == {epoch}, f"{names} are not in epoch {epoch}")


def pay(wallet: BlockingWallet, network: RunningNetwork, count: int) -> int:
    epochs_shown = 0
    for _ in range(count):
        outcome = wallet.pay(network.account("bank-c"), "1.00", "USD")
        assert isinstance(outcome, Settled)
        assert outcome.receipt is not None
        assert verify_receipt(outcome.receipt, network.file.genesis).ok
        epochs_shown = len(outcome.receipt.block.epochs)
    return epochs_shown


def activate(network: RunningNetwork, made: PreparedSpare) -> None:
    """Activate the spare through the CLI, as the bank's operator would."""
    words = ["activate-spare", "--member", str(OLD), "--spare", str(SPARE), "--json"]
    words += ["--vote-key", made.keys.vote_key.hex()]
    words += ["--tls-key-hash", made.keys.tls_key_hash.hex()]
    words += ["--checkpoint-key", made.keys.checkpoint_text]
    words += ["--network", str(network.folder / "network.json"), "--as", "bank-b"]
    done = CliRunner().invoke(membership.app, words)
    assert done.exit_code == 0, done.output


def test_a_bank_with_a_lost_disk_comes_back_under_its_spare_id(tmp_path: Path) -> None:
    network, made = network_with_spare(tmp_path / "network")
    network.start()
    try:
        with network.blocking_wallet("central-bank") as mint:
            assert isinstance(mint.issue(network.account("bank-a"), "100.00", "USD"), Settled)
        network.stop_node("bank-b")  # its disk is permanently lost
        with network.blocking_wallet("bank-a") as bank:
            assert pay(bank, network, 3) == 0
            activate(network, made)
            voters = ("bank-a", "bank-c", "bank-d", "bank-b-spare")
            wait_for_epoch(network, 1, *voters)
            assert pay(bank, network, 3) == 1
            # A quorum needs three of the four validators, so the spare's vote is now required.
            network.stop_node("bank-d")
            assert pay(bank, network, 3) == 1
            network.start_node("bank-d")
            wait_for_epoch(network, 1, "bank-d")
        spare = network._nodes["bank-b-spare"]
        assert spare.driver.status().node == SPARE
        # A node started from the old disk cannot connect to any peer, because its identity was
        # removed.
        dialled = [network._nodes[name].links for name in ("bank-c", "bank-d")]
        refused = max(links.counters.refused for links in dialled)
        network.start_node("bank-b")
        wait_until(
            lambda: all(links.counters.refused > refused + 1 for links in dialled),
            "bank-b did not dial, or was not refused",
        )
        assert network._nodes["bank-b"].links.peers_up == ()
        assert epochs(network, "bank-b") == {0}
        with network.blocking_wallet("bank-c") as reader:
            assert reader.balance(confirmed=True).amounts["USD"] == 9
    finally:
        network.close()
