"""Measure the extra latency of a payment with an idempotency key, which the wallet checks for
earlier use before signing.

Payments are sent one at a time, alternating with and without a key, so that other activity on the
machine affects both equally.
"""

import argparse
import asyncio
import time
from pathlib import Path
from statistics import median, quantiles
from typing import Any

from rich.table import Table

from benches.measurement import machine
from benches.runner import show
from localnet.network import LocalNetwork
from tallystick import LocalSigner, Settled, Wallet

KINDS = ("no id", "an id of one's own", "the same again")


def opened(network: LocalNetwork, name: str) -> Wallet:
    folder = network.folder
    password = (folder / f"wallets/{name}.password").read_text().strip()
    key = LocalSigner.from_keystore(folder / f"wallets/{name}.keystore.json", password)
    return Wallet(folder, key, token=network.token(name))


async def pay(network: LocalNetwork, rounds: int) -> dict[str, list[float]]:
    """Send the payments and return their latencies in milliseconds, by kind."""
    took: dict[str, list[float]] = {kind: [] for kind in KINDS}
    async with opened(network, "central-bank") as mint, opened(network, "bank-a") as bank:
        shop = opened(network, "bank-b").account
        await mint.issue(bank.account, "1000000.00", "USD")
        for number in range(-3, rounds):  # the first three are warm-up
            for kind in KINDS:
                id_ = None if kind == KINDS[0] else f"order-{number}"
                began = time.perf_counter()
                outcome = await bank.pay(shop, "1.00", "USD", id=id_)
                if not isinstance(outcome, Settled):
                    raise SystemExit(f"a payment did not settle: {outcome}")
                if number >= 0:
                    took[kind].append(1_000 * (time.perf_counter() - began))
    return took


def measure(folder: Path, options: argparse.Namespace) -> dict[str, Any]:
    before = machine()
    network = LocalNetwork.init(folder / "network")
    try:
        network.start_all(observer=False)
        took = asyncio.run(pay(network, options.rounds))
    finally:
        network.stop()
    found = {
        kind: {"p50_ms": round(median(times), 1), "p90_ms": round(quantiles(times, n=10)[-1], 1)}
        for kind, times in took.items()
    }
    return {"machine": before, "rounds": options.rounds, "payments": found}


def table(result: dict[str, Any]) -> Table:
    shown = Table("time to finality, ms", "p50", "p90")
    for kind, times in result["payments"].items():
        shown.add_row(kind, str(times["p50_ms"]), str(times["p90_ms"]))
    return shown


def main(words: list[str]) -> int:
    parser = argparse.ArgumentParser("bench ids", description=__doc__)
    parser.add_argument("--rounds", type=int, default=200, help="payments of each kind")
    parser.add_argument("--json", type=Path, help="write the results to this file as JSON")
    return show(measure, table, parser.parse_args(words))
