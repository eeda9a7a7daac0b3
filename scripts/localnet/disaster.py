"""Destroys validators' disks and looks for lost receipts."""

import json
import shutil
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from localnet.network import LocalNetwork
from localnet.waiting import TIMEOUT_S
from tallystick.network.proofs.receipts import Receipt
from tallystick.network.wire.blocks import compute_link
from tallystick.network.wire.transactions.codec import body_id


def find_missing_receipts(network: LocalNetwork, receipts: Sequence[Receipt]) -> list[Receipt]:
    """Return the receipts whose block or transaction is missing from some validator's ledger."""
    heights = {receipt.block.header.height for receipt in receipts}

    def fetch_entries(name: str) -> set[tuple[str, str]]:
        responses = [network.get(name, f"/v1/blocks/{height}", TIMEOUT_S) for height in heights]
        blocks = [json.loads(body) for status, body in responses if status == 200]
        return {(block["link"], body) for block in blocks for body in block["body_ids"]}

    with ThreadPoolExecutor() as pool:
        entries = set.intersection(*pool.map(fetch_entries, network.members))
    return [
        receipt
        for receipt in receipts
        if (
            compute_link(receipt.block.header, receipt.block.result).hex(),
            body_id(receipt.transaction).hex(),
        )
        not in entries
    ]


def get_key_backup(network: LocalNetwork, name: str) -> Path:
    return network.folder / "key-backups" / name


def back_up_keys(network: LocalNetwork, name: str) -> None:
    """Copy a validator's keys and settings, as its operator would to another site."""
    excluded = shutil.ignore_patterns("data", "archive", "guard", "node.log")
    shutil.copytree(network.node_folder(name), get_key_backup(network, name), ignore=excluded)


def destroy_disk(network: LocalNetwork, name: str) -> None:
    """Delete a killed validator's folder, and replace it with the backup of its keys."""
    shutil.rmtree(network.node_folder(name))
    shutil.copytree(get_key_backup(network, name), network.node_folder(name))


def wait_until_listening(network: LocalNetwork, name: str) -> None:
    """Wait until a node responds. Without a quorum, it does not become ready."""
    network.running[name].wait_ready(lambda: network.get(name, "/v1/status"), TIMEOUT_S)
