"""Measure `audit export` and `audit verify` on a small day and on a day four times as large.

Both days have the same accounts, so the peak memory shows whether it grows with the day. The
baseline is `audit replay` with one worker, which executes the same blocks but derives no rows.
"""

import argparse
import json
import subprocess
import sys
from pathlib import Path
from random import Random
from secrets import token_bytes
from typing import Any

from rich.table import Table

from benches.runner import show
from localnet.backdated_network import (
    ASSET,
    BlockWriter,
    Customer,
    create_backdated_network,
    write_history,
)
from localnet.bulk_client import keystore_signer
from localnet.network import LocalNetwork, ScriptError, tallystick
from tallystick.common.clock import unix_ms
from tallystick.contracts.protocol_levels import NEWEST
from tallystick.node.maintenance.export.tables import DAY_MS, day_of
from tallystick.services.fraud.synthetic.normal_activity import ordinary
from tallystick.services.fraud.synthetic.population import generate_town

ACCOUNTS, BLOCK_PAYMENTS, GROWTH = 1_000, 100, 4
_METER = """
import resource, subprocess, sys
done = subprocess.run(sys.argv[1:], stdout=sys.stderr)
usage = resource.getrusage(resource.RUSAGE_CHILDREN)
print([usage.ru_utime + usage.ru_stime, usage.ru_maxrss / 1024])
sys.exit(done.returncode)
"""
"""Runs a command from a small process, because a child inherits its parent's peak memory."""


def _generate(folder: Path, begin_ms: int, payments: int) -> LocalNetwork:
    """Write a day that opens the accounts, the two measured days, and a closing block."""
    create_backdated_network(folder, 7)
    network, dice = LocalNetwork(folder), Random(1)
    town = generate_town(dice, "export", 20, 1)
    move = next(each for each in ordinary(dice, town, 0, begin_ms - 2 * DAY_MS))

    def write_days(blocks: BlockWriter, customers: dict[bytes, Customer]) -> None:
        press, people = blocks.press, list(customers.values())
        for level in range(2, NEWEST + 1):
            blocks.upgrade(level, keystore_signer(network, "central-bank"))
        for day, count in enumerate((payments, GROWTH * payments)):
            for done in range(0, count, BLOCK_PAYMENTS):
                press.now_ms = begin_ms + day * DAY_MS + done * DAY_MS // count
                pairs = [dice.sample(people, 2) for _ in range(BLOCK_PAYMENTS)]
                blocks.seal([
                    press.transfer(a.signer, a.account, b.account, ASSET, dice.randint(1, 5_000), token_bytes(32))
                    for a, b in pairs
                ])  # fmt: skip
        press.now_ms = begin_ms + 2 * DAY_MS
        blocks.seal([])

    names = {move.payer, move.payee, *(dice.randbytes(20) for _ in range(ACCOUNTS - 2))}
    write_history(network, town, names, [move], write_days)
    return network


def _run(payments: int, *words: object) -> dict[str, float]:
    command = [sys.executable, "-c", _METER, *tallystick("audit", *map(str, words))]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode:
        raise ScriptError(f"audit {words[0]} failed:\n{done.stderr}")
    cpu_s, memory_mb = json.loads(done.stdout)
    return {"payments": payments, "cpu_seconds": cpu_s, "memory_mb": memory_mb}


def measure(folder: Path, options: argparse.Namespace) -> dict[str, Any]:
    """Generate the history, and run each command on it. CPU times include startup."""
    begin_ms, small = (unix_ms() // DAY_MS - 4) * DAY_MS, options.payments
    network, out = _generate(folder / "network", begin_ms, small), folder / "export"
    config = network.folder_of(network.members[0]) / "node.toml"
    export, total = ("export", "--config", config, "--to", out, "--through"), (1 + GROWTH) * small
    last = day_of(begin_ms + DAY_MS)
    _run(0, *export, day_of(begin_ms - DAY_MS))
    runs = {
        "export, small day": _run(small, *export, day_of(begin_ms)),
        "export, large day": _run(GROWTH * small, *export, last),
        "verify": _run(total, "verify", out, "--genesis", network.folder / "genesis.json"),
        "replay, 1 worker": _run(total, "replay", "--config", config, "--workers", 1),
    }
    size_bytes = sum(each.stat().st_size for each in (out / f"day={last}").iterdir())
    return {"runs": runs, "bytes_per_payment": size_bytes / (GROWTH * small)}


def table(result: dict[str, Any]) -> Table:
    """Return each command's rate and peak memory."""
    caption = f"The large day takes {result['bytes_per_payment']:.0f} bytes per payment."
    shown = Table("command", "payments", "per CPU second", "peak MB", caption=caption)
    for name, run in result["runs"].items():
        rate = run["payments"] / run["cpu_seconds"]
        shown.add_row(name, f"{run['payments']:,}", f"{rate:,.0f}", f"{run['memory_mb']:.0f}")
    return shown


def main(words: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="bench export", description=__doc__.splitlines()[0])
    parser.add_argument("--payments", type=int, default=30_000, help="size of the small day")
    parser.add_argument("--json", type=Path, metavar="FILE", help="also write the results to FILE")
    options = parser.parse_args(words)
    if options.payments < 1 or options.payments % BLOCK_PAYMENTS:
        parser.error(f"--payments must be a positive multiple of {BLOCK_PAYMENTS}")
    return show(measure, table, options)
