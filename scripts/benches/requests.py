"""Compare the latency of paying a payment request with that of a plain payment.

One payer sends both kinds alternately, one at a time. Four nodes and the payer share this machine's
CPUs, so only the difference between the two is meaningful.
"""

import argparse
import asyncio
import statistics
import time
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

from rich.table import Table

from benches.measurement import describe_machine
from benches.runner import run_and_report
from localnet.network import LocalNetwork, ScriptError
from tallystick.wallet.client import Wallet
from tallystick.wallet.core.outcomes import Outcome
from tallystick.wallet.keys.signers import LocalSigner

WARM_UP_PAYMENTS = 10
"""The number of warm-up payments of each kind."""


def open_wallet(folder: Path, name: str) -> Wallet:
    password = (folder / f"wallets/{name}.password").read_text().strip()
    signer = LocalSigner.from_keystore(folder / f"wallets/{name}.keystore.json", password)
    return Wallet(folder, signer, token=(folder / f"tokens/{name}.jwt").read_text())


async def measure_latencies(folder: Path, count: int) -> dict[str, list[float]]:
    """Send both kinds of payment alternately, and return their latencies in milliseconds, by
    kind.
    """
    latencies_ms: dict[str, list[float]] = {"plain": [], "request": []}
    async with AsyncExitStack() as stack:
        issuer, payer, shop = [
            await stack.enter_async_context(open_wallet(folder, name))
            for name in ("central-bank", "bank-a", "bank-b")
        ]
        await issuer.issue(payer.account, "9000.00", "USD")
        for number in range(WARM_UP_PAYMENTS + count):
            payment_request = str(shop.request("1.00", "USD", f"order-{number}"))
            payment_calls: list[tuple[str, Callable[[], Awaitable[Outcome]]]] = [
                ("plain", lambda: payer.pay(shop.account, "1.00", "USD")),
                ("request", lambda text=payment_request: payer.pay_request(text)),  # type: ignore[misc]
            ]
            for kind, pay in payment_calls if number % 2 else reversed(payment_calls):
                started_s = time.perf_counter()
                if not (outcome := await pay()):
                    raise ScriptError(f"a payment did not settle: {outcome}")
                latencies_ms[kind].append(1_000 * (time.perf_counter() - started_s))
    return {kind: samples[WARM_UP_PAYMENTS:] for kind, samples in latencies_ms.items()}


def run_benchmark(folder: Path, options: argparse.Namespace) -> dict[str, Any]:
    machine_info = describe_machine()
    network = LocalNetwork.init(folder / "network")
    try:
        network.start_all(observer=False)
        latencies_ms = asyncio.run(measure_latencies(network.folder, options.count))
    finally:
        network.stop()
    percentiles = {
        kind: {
            "p50_ms": round(statistics.median(samples), 2),
            "p90_ms": round(statistics.quantiles(samples, n=10)[-1], 2),
        }
        for kind, samples in latencies_ms.items()
    }
    return {**percentiles, "payments": options.count, "machine": machine_info}


def build_table(result: dict[str, Any]) -> Table:
    title = f"{result['payments']} payments of each kind, alternating"
    table = Table("", "median", "p90", title=title, title_justify="left")
    for kind, name in (("plain", "a plain payment"), ("request", "a payment request")):
        table.add_row(name, *(f"{result[kind][key]:.1f} ms" for key in ("p50_ms", "p90_ms")))
    return table


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(
        "bench requests", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--count", type=int, default=200, help="payments of each kind")
    parser.add_argument("--json", type=Path, metavar="FILE")
    return run_and_report(run_benchmark, build_table, parser.parse_args(arguments))
