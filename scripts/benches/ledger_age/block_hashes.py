"""Compares a validator that has millions of block hashes with a new one: starts, proofs and tiles.

Proofs are measured in their worst case. No cache holds them, and each receipt's block has only its
successor's certificate. The first tile export is part of the set-up, and an update is measured.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from random import Random
from typing import Final

import msgspec
from msgspec.structs import replace
from rich.table import Table

from benches.ledger_age.synthetic_network import (
    VALIDATOR,
    build_comparison_table,
    run_validator,
    write_network,
)
from benches.ledger_age.usage import measure_command
from benches.runner import Result, log_progress
from localnet.aged_ledger import ROWS_PER_WRITE, generate_hashes
from localnet.backdated_network import ASSET, BlockWriter
from localnet.errors import ScriptError
from localnet.network import LocalNetwork
from localnet.waiting import wait_until
from tallystick.common.errors import require_present
from tallystick.node.config import load_config
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.history_tree import GROUP_LEAVES
from tallystick.node.maintenance.node_client import NodeClient
from tallystick.node.maintenance.tile_export import export_tiles
from tallystick.node.preflight import load_genesis

RECEIPTS: Final = 80
"""More blocks than a node caches."""
ROUNDS: Final = 4
EXPORT_MB_MAX: Final = 2_048
FIGURES: Final = (
    ("first start, CPU", "first_start_s", "s", ""),
    ("first start, memory", "first_start_mb", "MB", ""),
    ("start, CPU", "start_s", "s", "≤ 3 s more"),
    ("memory", "memory_mb", "MB", "≤ 50 MB more"),
    ("old receipt, CPU", "receipt_ms", "ms", "≤ 5 ms more"),
    ("old consistency proof, CPU", "consistency_ms", "ms", "≤ 5 ms more"),
    ("tile update, CPU", "tiles_s", "s", ""),
    ("tile update, memory", "tiles_mb", "MB", "≤ 1.2 times"),
)


@dataclass(frozen=True)
class GeneratingClient(NodeClient):
    """Generates the synthetic block hashes again, which is faster than downloading them."""

    synthetic_heights: range

    def read(self, path: str) -> bytes:
        route, _, parameter = path.partition("?from=")
        heights = self.synthetic_heights
        if route != "/v1/history/links" or (first := int(parameter)) >= heights.stop:
            return super().read(path)
        if first < heights.start:
            return super().read(path)[: 32 * (heights.start - first)]
        return b"".join(generate_hashes(min(ROWS_PER_WRITE, heights.stop - first), seed=first))


def write_payments(writer: BlockWriter, empty_blocks: int) -> list[str]:
    """Add payments that are each followed by `empty_blocks`, and return their receipts' paths."""
    factory, ledger = writer.factory, writer.ledger
    issuer = "central-bank", writer.root_signers["central-bank"]
    paths = []
    for payment_id in generate_hashes(RECEIPTS):
        payment = factory.issue(*issuer, factory.root(VALIDATOR), ASSET, 1, payment_id)
        (outcome,) = writer.seal([payment])
        writer.add_empty_blocks(empty_blocks, step_ms=1)
        block = require_present(ledger.block(outcome.height), "the block is missing")
        successor = require_present(ledger.block(outcome.height + 1), "the block is missing")
        row = msgspec.msgpack.encode(replace(block, certificate=successor.certificate))
        ledger.rows.unsaved[schema.height_key(schema.BLOCK, outcome.height)] = row
        paths.append(f"/v1/receipts/{outcome.account.hex()}/{payment_id.hex()}")
    return paths


def list_consistency_paths(height: int) -> list[str]:
    rng = Random(0)
    pairs = (sorted(rng.sample(range(height), 2)) for _ in range(ROUNDS * RECEIPTS))
    return [f"/v1/history/consistency?from={first}&to={second}" for first, second in pairs]


def measure_request_ms(network: LocalNetwork, paths: Sequence[str]) -> float:
    """Return the validator's mean CPU time for a request, including its TLS handshake."""
    started_s = network.cpu_s(VALIDATOR)
    for path in paths:
        status, body = network.get(VALIDATOR, path)
        if status != 200:
            raise ScriptError(f"{path} failed: {body!r}")
    return 1_000 * (network.cpu_s(VALIDATOR) - started_s) / len(paths)


def measure_tile_update(network: LocalNetwork, synthetic_heights: range) -> Result:
    def fetch_checkpoint() -> bytes:
        status, body = network.get(VALIDATOR, "/v1/checkpoints/latest")
        return body if status == 200 else b""

    config = load_config(network.node_folder(VALIDATOR) / "node.toml")
    tiles, token = network.folder / "tiles", network.folder / "tokens" / "operator.jwt"
    address = config.api_host, config.api_port, config.tls_certificate
    client = GeneratingClient(*address, network.token("operator"), synthetic_heights)
    wait_until(fetch_checkpoint, "no checkpoint", interval_s=1)
    export_tiles(tiles, client, load_genesis(config))
    exported = (tiles / "checkpoint.json").read_bytes()
    wait_until(lambda: fetch_checkpoint() != exported, "no new checkpoint", interval_s=1)
    words = "ledger", "export", "--config", config.source, "--token", token, "--tiles", tiles
    usage = measure_command(network.folder / "tiles.log", EXPORT_MB_MAX, *words)
    return {"tiles_s": usage.cpu_s, "tiles_mb": usage.memory_mb}


def measure_ledger(folder: Path, count: int) -> Result:
    log_progress(f"storing {count:,} block hashes")
    with write_network(folder) as writer:
        receipt_paths = write_payments(writer, min(count, GROUP_LEAVES))
        synthetic_heights = range(writer.ledger.height + 1, writer.ledger.height + count)
        writer.add_block_hashes(count)
    result: Result = {}
    with run_validator(folder) as network:
        result["first_start_s"] = network.cpu_s(VALIDATOR)
        result["first_start_mb"] = network.memory_mb(VALIDATOR)
    with run_validator(folder) as network:
        result["start_s"] = network.cpu_s(VALIDATOR)
        result["memory_mb"] = network.memory_mb(VALIDATOR)
        result["receipt_ms"] = measure_request_ms(network, ROUNDS * receipt_paths)
        consistency_paths = list_consistency_paths(synthetic_heights.stop)
        result["consistency_ms"] = measure_request_ms(network, consistency_paths)
        log_progress(f"exporting tiles, after {result}")
        return result | measure_tile_update(network, synthetic_heights)


def measure(folder: Path, count: int) -> Result:
    new = measure_ledger(folder / "new", 1)
    return {"count": count, "new": new, "aged": measure_ledger(folder / "aged", count)}


def build_table(result: Result) -> Table:
    return build_comparison_table("block hashes", FIGURES, result)
