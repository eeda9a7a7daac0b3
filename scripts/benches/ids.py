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

from benches.measurement import describe_machine
from benches.runner import run_and_report
from localnet.network import LocalNetwork
from tallystick import LocalSigner, Settled, Wallet

KINDS = ("no id", "an id of one's own", "the same again")


def open_wallet(network: LocalNetwork, name: str) -> Wallet:
    folder = network.folder
    password = (folder / f"wallets/{name}.password").read_text().strip()
    key = LocalSigner.from_keystore(folder / f"wallets/{name}.keystore.json", password)
    return Wallet(folder, key, token=network.token(name))


async def time_payments(network: LocalNetwork, rounds: int) -> dict[str, list[float]]:
    """Send the payments and return their latencies in milliseconds, by kind."""
    latencies_ms: dict[str, list[float]] = {kind: [] for kind in KINDS}
    async with (
        open_wallet(network, "central-bank") as issuer,
        open_wallet(network, "bank-a") as bank,
    ):
        payee = open_wallet(network, "bank-b").account
        await issuer.issue(bank.account, "1000000.00", "USD")
        for number in range(-3, rounds):  # the first three are warm-up
            for kind in KINDS:
                id_ = None if kind == KINDS[0] else f"order-{number}"
                start_s = time.perf_counter()
                outcome = await bank.pay(payee, "1.00", "USD", id=id_)
                if not isinstance(outcome, Settled):
                    raise SystemExit(f"a payment did not settle: {outcome}")
                if number >= 0:
                    latencies_ms[kind].append(1_000 * (time.perf_counter() - start_s))
    return latencies_ms


def measure(folder: Path, options: argparse.Namespace) -> dict[str, Any]:
    machine_info = describe_machine()
    network = LocalNetwork.init(folder / "network")
    try:
        network.start_all(observer=False)
        latencies_ms = asyncio.run(time_payments(network, options.rounds))
    finally:
        network.stop()
    percentiles = {
        kind: {"p50_ms": round(median(times), 1), "p90_ms": round(quantiles(times, n=10)[-1], 1)}
        for kind, times in latencies_ms.items()
    }
    return {"machine": machine_info, "rounds": options.rounds, "payments": percentiles}


def build_table(result: dict[str, Any]) -> Table:
    table = Table("time to finality, ms", "p50", "p90")
    for kind, times in result["payments"].items():
        table.add_row(kind, str(times["p50_ms"]), str(times["p90_ms"]))
    return table


def main(words: list[str]) -> int:
    parser = argparse.ArgumentParser("bench ids", description=__doc__)
    parser.add_argument("--rounds", type=int, default=200, help="payments of each kind")
    parser.add_argument("--json", type=Path, help="write the results to this file as JSON")
    return run_and_report(measure, build_table, parser.parse_args(words))
