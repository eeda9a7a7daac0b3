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

from benches.measurement import machine
from benches.runner import show
from localnet.network import LocalNetwork, ScriptError
from tallystick.wallet.client import Wallet
from tallystick.wallet.core.outcomes import Outcome
from tallystick.wallet.keys.signers import LocalSigner

WARMING = 10
"""The number of warm-up payments of each kind."""


def wallet_of(folder: Path, name: str) -> Wallet:
    password = (folder / f"wallets/{name}.password").read_text().strip()
    signer = LocalSigner.from_keystore(folder / f"wallets/{name}.keystore.json", password)
    return Wallet(folder, signer, token=(folder / f"tokens/{name}.jwt").read_text())


async def in_turns(folder: Path, count: int) -> dict[str, list[float]]:
    """Send both kinds of payment alternately, and return their latencies in milliseconds, by
    kind.
    """
    took: dict[str, list[float]] = {"plain": [], "request": []}
    async with AsyncExitStack() as stack:
        mint, payer, shop = [
            await stack.enter_async_context(wallet_of(folder, name))
            for name in ("central-bank", "bank-a", "bank-b")
        ]
        await mint.issue(payer.account, "9000.00", "USD")
        for number in range(WARMING + count):
            text = str(shop.request("1.00", "USD", f"order-{number}"))
            pays: list[tuple[str, Callable[[], Awaitable[Outcome]]]] = [
                ("plain", lambda: payer.pay(shop.account, "1.00", "USD")),
                ("request", lambda text=text: payer.pay_request(text)),  # type: ignore[misc]
            ]
            for kind, pay in pays if number % 2 else reversed(pays):
                began = time.perf_counter()
                if not (outcome := await pay()):
                    raise ScriptError(f"a payment did not settle: {outcome}")
                took[kind].append(1_000 * (time.perf_counter() - began))
    return {kind: each[WARMING:] for kind, each in took.items()}


def measure(folder: Path, options: argparse.Namespace) -> dict[str, Any]:
    before, network = machine(), LocalNetwork.init(folder / "network")
    try:
        network.start_all(observer=False)
        took = asyncio.run(in_turns(network.folder, options.count))
    finally:
        network.stop()
    found = {
        kind: {
            "p50_ms": round(statistics.median(each), 2),
            "p90_ms": round(statistics.quantiles(each, n=10)[-1], 2),
        }
        for kind, each in took.items()
    }
    return {**found, "payments": options.count, "machine": before}


def table(result: dict[str, Any]) -> Table:
    title = f"{result['payments']} payments of each kind, alternating"
    show = Table("", "median", "p90", title=title, title_justify="left")
    for kind, name in (("plain", "a plain payment"), ("request", "a payment request")):
        show.add_row(name, *(f"{result[kind][each]:.1f} ms" for each in ("p50_ms", "p90_ms")))
    return show


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(
        "bench requests", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--count", type=int, default=200, help="payments of each kind")
    parser.add_argument("--json", type=Path, metavar="FILE")
    return show(measure, table, parser.parse_args(arguments))
