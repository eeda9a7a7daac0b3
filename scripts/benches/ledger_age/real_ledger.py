"""Builds a quiet network's history from executed and certified blocks, and caches it."""

import shutil
from pathlib import Path
from secrets import token_bytes

from benches.runner import log_progress
from localnet.backdated_network import ASSET, BlockWriter, open_shared_ledger
from localnet.network import LocalNetwork, find_free_ports
from tallystick.common.clock import unix_ms
from tallystick.common.time_units import DAY_MS
from tallystick.contracts.protocol_levels import NEWEST
from tallystick.deploy.local_network.network_init import NetworkPlan, create_network

PAYER, PAYEE = "bank-a", "bank-b"
BLOCKS_PER_PAYMENT = 100
CLOSING_DAYS = 3
"""The history ends with two blocks a day, so that the rest is old enough to export and prune."""


def copy_aged_network(folder: Path, cache: Path, blocks: int, validators: int) -> LocalNetwork:
    """Create a stopped network in `folder` whose validators have about `blocks` blocks."""
    original = cache / f"level-{NEWEST}-validators-{validators}-blocks-{blocks}"
    if not original.exists():
        log_progress(f"building {blocks:,} blocks in {original}")
        unfinished = original.with_suffix(".new")
        shutil.rmtree(unfinished, ignore_errors=True)
        cache.mkdir(parents=True, exist_ok=True)
        _build_network(unfinished, blocks, validators)
        unfinished.rename(original)
    shutil.copytree(original, folder)
    return LocalNetwork(folder)


def _build_network(folder: Path, blocks: int, validators: int) -> None:
    end_ms = (unix_ms() // DAY_MS - CLOSING_DAYS) * DAY_MS
    plan = NetworkPlan(folder, validators, base_port=find_free_ports(2 * validators + 4))
    create_network(plan, end_ms - 1_000 * blocks)
    network = LocalNetwork(folder)
    with open_shared_ledger(network) as store:
        writer = BlockWriter(network, store)
        writer.upgrade_to_latest()
        factory, signers = writer.factory, writer.root_signers
        payer, payee = factory.root(PAYER), factory.root(PAYEE)
        issuer = "central-bank", signers["central-bank"]
        writer.seal([factory.issue(*issuer, payer, ASSET, blocks, token_bytes(32))])
        for _ in range(blocks // BLOCKS_PER_PAYMENT):
            writer.add_empty_blocks(BLOCKS_PER_PAYMENT - 1)
            writer.seal([factory.transfer(signers[PAYER], payer, payee, ASSET, 1, token_bytes(32))])
        writer.add_empty_blocks(2 * CLOSING_DAYS, DAY_MS // 2)
        writer.finish()
