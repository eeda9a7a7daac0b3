"""Measure what a large id history costs: disk space, and CPU time per lookup and per payment.

Two networks with one encrypted validator each are loaded in turn. One has an empty id history, and
the other's is filled with random ids. The figures are the validator's CPU time, which a busy
machine distorts less than a rate. Each payment's id is looked up before it is sent.
"""

import argparse
import asyncio
import os
import time
from contextlib import AsyncExitStack, ExitStack, closing
from pathlib import Path
from typing import Final

from rich.table import Table

from benches.measurement import run_network
from benches.runner import BenchParser, Result, build_figure_table, log_progress, run_and_report
from localnet.bulk_client import NodeClient, submit_until_final
from localnet.errors import ScriptError
from localnet.network import LocalNetwork
from localnet.payers import PaymentClients
from localnet.waiting import wait_until
from tallystick.network.proofs.receipts import Status
from tallystick.network.wire.genesis import genesis_hash
from tallystick.network.wire.ids import AccountId
from tallystick.node.config import load_config
from tallystick.node.maintenance.id_history.entries import (
    ENTRY,
    BlockEntries,
    EntryKind,
    EntryRange,
)
from tallystick.node.maintenance.id_history.store import IdStore
from tallystick.node.maintenance.ledger_source import load_node_keys
from tallystick.node.preflight import load_genesis
from tallystick.node.storage.folder_contents import IDS_FOLDER
from tallystick.wallet.client import Wallet
from tallystick.wallet.transport.network_file import NetworkFile

BLOCK_IDS: Final = 200
RANGE_BLOCKS: Final = 50
LOAD_S_MAX: Final = 3_600
WORKLOADS: Final = {"single": (200, 1), "bulk": (8, 2_000), "payment": (8, 200)}
"""The requests per round, and the ids per request."""
ROWS: Final = (
    ("stored ids", "{ids:,}", ""),
    ("disk per id", "{bytes_per_id:.0f} bytes", ""),
    ("CPU to store an id", "{store_us:.1f} µs", ""),
    ("lookup of one id", "{single[0]:.0f} → {single[1]:.0f} µs, rate {single[2]:.2f}", "≥ 0.9"),
    ("bulk lookup, per id", "{bulk[0]:.1f} → {bulk[1]:.1f} µs, rate {bulk[2]:.2f}", "≥ 0.9"),
    ("payment", "{payment[0]:.0f} → {payment[1]:.0f} µs, rate {payment[2]:.2f}", "≥ 0.9"),
)


def fill_store(network: LocalNetwork, count: int) -> bytes:
    """Store `count` ids of the validator's bank, in blocks. Return the last one."""
    (name,) = network.members
    config = load_config(network.node_folder(name) / "node.toml")
    genesis, account = load_genesis(config), bytes.fromhex(network.root_accounts[name])
    config.data.mkdir(mode=0o700, exist_ok=True)
    heights, ids = range(1, count // BLOCK_IDS + 1), b""
    outcome = EntryKind.USE, Status.SETTLED, 0, b"terms"
    with closing(IdStore(config.data, load_node_keys(config), genesis_hash(genesis))) as store:
        for start in range(0, len(heights), RANGE_BLOCKS):
            blocks = []
            for height in heights[start : start + RANGE_BLOCKS]:
                ids = os.urandom(32 * BLOCK_IDS)
                entries = (
                    ENTRY.pack(account + ids[32 * index : 32 * index + 32], b"", index, *outcome)
                    for index in range(BLOCK_IDS)
                )
                blocks.append(BlockEntries(height, genesis.created_ms, b"".join(entries)))
            store.add_range(EntryRange(blocks[0].height, blocks[-1].height, tuple(blocks)))
    return ids[-32:]


class LoadedValidator:
    """A running validator, its clients, and the CPU seconds that each workload has cost it."""

    def __init__(self, network: LocalNetwork) -> None:
        self.network = network
        (self.name,) = network.members
        self.account = AccountId(bytes.fromhex(network.root_accounts[self.name]))
        self.wallet = Wallet(NetworkFile.load(network.folder), token=network.token(self.name))
        self.client = NodeClient.for_node(network, self.name, self.name)
        self.payers = PaymentClients(network)
        self.cpu_s = dict.fromkeys(WORKLOADS, 0.0)

    async def wait_until_idle(self) -> None:
        """Wait until the Bloom filter is loaded, and LevelDB has caught up with the fill, which is
        far faster than real pruning.
        """
        log = self.network.running[self.name].log
        await asyncio.to_thread(
            wait_until, lambda: "id filter loaded" in log.read_text(), "no filter", LOAD_S_MAX
        )
        earlier_s = -1.0
        while (cpu_s := self.network.cpu_s(self.name)) - earlier_s > 0.05:
            earlier_s = cpu_s
            await asyncio.sleep(2)

    async def run_workload(self, workload: str) -> float:
        """Run one round, and return the validator's CPU seconds."""
        requests, size = WORKLOADS[workload]
        started_s = self.network.cpu_s(self.name)
        for _ in range(requests):
            ids = [os.urandom(32) for _ in range(size)]
            if await self.wallet.used_ids.find_candidates(self.account, ids) != (set(), True):
                raise ScriptError("the validator did not report new ids as unused")
            if workload == "payment":
                await submit_until_final(self.client, [self.payers.payment(self.name) for _ in ids])
        return self.network.cpu_s(self.name) - started_s


async def compare_validators(networks: list[LocalNetwork], stored_id: bytes, rounds: int) -> Result:
    empty, filled = validators = list(map(LoadedValidator, networks))
    async with AsyncExitStack() as stack:
        for validator in validators:
            await stack.enter_async_context(validator.wallet)
            await stack.enter_async_context(validator.client)
            await validator.payers.open()
            await validator.wait_until_idle()
            for workload in WORKLOADS:  # warm up
                await validator.run_workload(workload)
        if not (await filled.wallet.used_ids.find_candidates(filled.account, [stored_id]))[0]:
            raise ScriptError("the validator does not use its id history")
        for workload in WORKLOADS:
            for validator in (empty, filled, filled, empty) * rounds:
                validator.cpu_s[workload] += await validator.run_workload(workload)
    result: Result = {}
    for workload, (requests, size) in WORKLOADS.items():
        scale = 1e6 / (2 * rounds * requests * size)
        empty_us, filled_us = (scale * validator.cpu_s[workload] for validator in validators)
        result[workload] = empty_us, filled_us, empty_us / filled_us
    return result


def measure(folder: Path, options: argparse.Namespace) -> Result:
    with ExitStack() as stack:
        networks = []
        for count in (0, options.ids):
            log_progress(f"storing {count:,} ids")
            network = LocalNetwork.init_at_genesis(folder / f"ids-{count}", members=1)
            started_s = time.process_time()
            stored_id = fill_store(network, count)
            store_s = time.process_time() - started_s
            networks.append(stack.enter_context(run_network(network)))
        result = asyncio.run(compare_validators(networks, stored_id, options.rounds))
    files = (network.node_folder(network.members[0]) / "data" / IDS_FOLDER).rglob("*")
    size = sum(path.stat().st_size for path in files)
    return result | {"ids": count, "bytes_per_id": size / count, "store_us": 1e6 * store_s / count}


def render(result: Result) -> Table:
    return build_figure_table("validator CPU time, empty → filled id history", ROWS, result)


def main(words: list[str]) -> int:
    parser = BenchParser("id-history", __doc__)
    parser.add_number("--ids", 20_000_000, "number of stored ids", BLOCK_IDS)
    parser.add_number("--rounds", 4, "number of rounds", 1)
    return run_and_report(measure, render, parser.parse_args(words))
