"""A bank that lost its machine rejoins with its spare id while the others keep paying, under either
engine.

The test uses real processes, the operator's commands, and SIGKILL for the machine loss. Finally it
starts a node from the old disk, which no peer accepts.
"""

import asyncio
import json
import subprocess
from pathlib import Path

import pytest

from localnet.bulk_client import load_root_wallet
from localnet.network import LocalNetwork, find_free_ports, tallystick_command
from localnet.payers import PaymentClients
from localnet.waiting import TIMEOUT_S, wait_until
from tests.e2e.background_payers import BackgroundPayers, assert_settles, kill_under_load
from tests.e2e.ledger.id_lookups import assert_id_is_remembered

OTHER_BANKS = ["bank-a", "bank-c", "bank-d"]
LOST_NODE, SPARE = "bank-b", "bank-b-spare"
SPARE_ID = 501


def run_cli(*args: str) -> dict[str, object]:
    """Run a command and return its JSON output."""
    completed = subprocess.run(
        tallystick_command(*args, "--json"), capture_output=True, text=True, check=False
    )
    assert completed.returncode == 0, completed.stderr + completed.stdout
    return dict(json.loads(completed.stdout))


def prepare_spare(network: LocalNetwork) -> tuple[dict[str, object], int]:
    """Create the spare's directory and add it to the other nodes' configuration. Return its
    descriptor and API port.
    """
    last_port = int(str(network.entry(network.members[-1])["url"]).rpartition(":")[2])
    port = find_free_ports(2, first=last_port + 100)
    descriptor = run_cli(
        "node",
        "prepare-spare",
        "--config",
        str(network.node_folder(LOST_NODE) / "node.toml"),
        "--spare",
        str(SPARE_ID),
        "--folder",
        str(network.folder / "nodes" / SPARE),
        "--peer-port",
        str(port),
        "--api-port",
        str(port + 1),
    )
    for name in [*OTHER_BANKS, LOST_NODE]:
        with (network.node_folder(name) / "node.toml").open("a") as file:
            file.write(f"\n{descriptor['peer']}")
    return descriptor, port + 1


def activate_spare(network: LocalNetwork, descriptor: dict[str, object]) -> None:
    """Activate the spare as the bank would: signed by its root account, without a vote."""
    old_node_id = network.entry(LOST_NODE)["node"]
    run_cli(
        "members",
        "activate-spare",
        "--member",
        str(old_node_id),
        "--spare",
        str(SPARE_ID),
        "--vote-key",
        str(descriptor["vote_key"]),
        "--tls-key-hash",
        str(descriptor["tls_key_hash"]),
        "--checkpoint-key",
        str(descriptor["checkpoint_key"]),
        "--network",
        str(network.folder / "network.json"),
        "--as",
        LOST_NODE,
    )


def update_client_endpoint(
    network: LocalNetwork, descriptor: dict[str, object], api_port: int
) -> None:
    """Update network.json so that the bank's endpoint is the new node."""
    document = network.document
    for entry in document["endpoints"]:
        if entry["name"] == LOST_NODE:
            entry |= {
                "node": SPARE_ID,
                "name": SPARE,
                "url": f"https://127.0.0.1:{api_port}",
                "tls_key_hash": descriptor["tls_key_hash"],
                "certificate": f"nodes/{SPARE}/keys/tls.crt",
            }
    (network.folder / "network.json").write_text(json.dumps(document))


def wait_for_epoch(network: LocalNetwork, epoch: int, names: list[str]) -> None:
    wait_until(
        lambda: all(network.status(name)["epoch"] == epoch for name in names),
        f"not all of {names} reached epoch {epoch}",
        ignoring=OSError,
    )


@pytest.mark.parametrize("engine", ["pbft", "raft"])
async def test_spare_node_replaces_lost_validator_under_load(engine: str, tmp_path: Path) -> None:
    network = LocalNetwork.init(tmp_path / "network", engine=engine)
    descriptor, api_port = await asyncio.to_thread(prepare_spare, network)
    try:
        for name in [*OTHER_BANKS, LOST_NODE]:
            network.start(name)
        for name in [*OTHER_BANKS, LOST_NODE]:
            await asyncio.to_thread(network.wait_ready, name)
        await asyncio.to_thread(network.raise_level)
        network.start(SPARE)
        workload = PaymentClients(network)
        workload.banks = OTHER_BANKS
        await workload.open()
        async with load_root_wallet(network, "central-bank") as wallet:
            used_id = (await wallet.issue(wallet.account, "1.00", "USD")).reference.id
        async with BackgroundPayers(workload):
            await kill_under_load(workload, LOST_NODE)
            await asyncio.to_thread(activate_spare, network, descriptor)
            await asyncio.to_thread(wait_for_epoch, network, 1, OTHER_BANKS)
            update_client_endpoint(network, descriptor, api_port)
            await asyncio.to_thread(network.wait_ready, SPARE)
            # A quorum needs three of four validators, so the spare must now vote.
            await asyncio.to_thread(network.kill, "bank-d")
            await assert_settles(
                workload, [name for name in (*OTHER_BANKS, SPARE) if name != "bank-d"]
            )
            await asyncio.to_thread(network.start, "bank-d")
            await asyncio.to_thread(network.wait_ready, "bank-d")
        assert {entry["id"] for entry in network.status(SPARE)["members"]} == {0, 2, 3, SPARE_ID}
        for name in (SPARE, "bank-a"):
            await assert_id_is_remembered(network, name, "central-bank", used_id)
        # A node started from the old disk reports that it was removed from the validator set.
        old_node = network.start(LOST_NODE)
        assert await asyncio.to_thread(old_node.process.wait, TIMEOUT_S) == 1
        assert "was removed from the validator set" in old_node.log.read_text()
        del network.running[LOST_NODE]
        await workload.assert_no_accepted_payment_lost()
    finally:
        await asyncio.to_thread(network.stop)
