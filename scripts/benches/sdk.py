"""Compare the throughput of concurrent `pay` calls in one process with that of `submit_many`.

The methods take turns on one network, and each rate is the median of its rounds. The time of `pay`
includes building and signing each payment. `submit_many` gets transactions that are already signed.
"""

import argparse
import asyncio
import secrets
import time
from collections.abc import Sequence
from pathlib import Path
from statistics import median
from typing import Any

from rich.table import Table

from benches.ids import open_wallet
from benches.measurement import describe_machine
from benches.runner import run_and_report
from localnet.network import LocalNetwork, ScriptError
from tallystick import Settled, Wallet
from tallystick.network.wire.ids import AccountId, PaymentId
from tallystick.wallet.core import tx_builder
from tallystick.wallet.core.signed_transaction import Signed

BULK, PAY, PAY_WITH_ID = METHODS = ("submit_many", "pay", "pay with an idempotency key")


def sign_payment(wallet: Wallet, payee: AccountId) -> Signed:
    transfer = tx_builder.transfer(
        wallet.terms,
        account=wallet.account,
        creditor=payee,
        amount="0.01",
        asset="USD",
        id=PaymentId(secrets.token_bytes(32)),
        now_ms=wallet.now_ms(),
    )
    return wallet.sign(transfer)


async def pay_concurrently(
    wallet: Wallet, payee: AccountId, count: int, tasks: int, with_id: bool
) -> list[object]:
    """Make `count` payments from `tasks` tasks, each of which waits for one payment at a time."""
    numbers = iter(range(count))
    outcomes = list[object]()

    async def pay_in_loop() -> None:
        for _ in numbers:
            id_ = secrets.token_hex(32) if with_id else None
            outcomes.append(await wallet.pay(payee, "0.01", "USD", id=id_))

    await asyncio.gather(*(pay_in_loop() for _ in range(tasks)))
    return outcomes


async def measure_round(
    wallet: Wallet, payee: AccountId, method: str, count: int, tasks: int
) -> tuple[float, float]:
    """Return the payments per second, and this process's CPU time per payment in microseconds."""
    signed_payments = [sign_payment(wallet, payee) for _ in range(count if method == BULK else 0)]
    started_s = time.perf_counter()
    started_cpu_s = time.process_time()
    outcomes: Sequence[object]
    if method == BULK:
        outcomes = await wallet.submit_many(signed_payments)
    else:
        outcomes = await pay_concurrently(wallet, payee, count, tasks, method == PAY_WITH_ID)
    seconds = time.perf_counter() - started_s
    cpu_s = time.process_time() - started_cpu_s
    for outcome in outcomes:
        if not isinstance(outcome, Settled):
            raise ScriptError(f"a payment did not settle: {outcome}")
    return count / seconds, 1e6 * cpu_s / count


async def compare_methods(network: LocalNetwork, options: argparse.Namespace) -> dict[str, Any]:
    rounds: dict[str, list[tuple[float, float]]] = {method: [] for method in METHODS}
    async with (
        open_wallet(network, "central-bank") as issuer,
        open_wallet(network, "bank-a") as bank,
    ):
        payee = open_wallet(network, "bank-b").account
        await issuer.issue(bank.account, "1000000.00", "USD")
        for method in METHODS:  # Warm-up: opens the connections.
            await measure_round(bank, payee, method, 100, options.tasks)
        for _ in range(options.rounds):
            for method, results in rounds.items():
                results.append(
                    await measure_round(bank, payee, method, options.payments, options.tasks)
                )
    rates = {method: median(rate for rate, _ in results) for method, results in rounds.items()}
    return {
        method: {
            "per_s": round(rates[method]),
            "ratio": round(rates[method] / rates[BULK], 2),
            "cpu_us": round(median(cpu_us for _, cpu_us in results)),
        }
        for method, results in rounds.items()
    }


def run_benchmark(folder: Path, options: argparse.Namespace) -> dict[str, Any]:
    machine_info = describe_machine()
    network = LocalNetwork.init(folder / "network")
    try:
        network.start_all(observer=False)
        methods = asyncio.run(compare_methods(network, options))
    finally:
        network.stop()
    return {"machine": machine_info, "tasks": options.tasks, "methods": methods}


def build_table(result: dict[str, Any]) -> Table:
    table = Table("method", "payments/s", "÷ submit_many", "app CPU per payment, µs")
    for method, row in result["methods"].items():
        table.add_row(method, f"{row['per_s']:,}", f"{row['ratio']:.2f}", str(row["cpu_us"]))
    return table


def main(words: list[str]) -> int:
    parser = argparse.ArgumentParser("bench sdk", description=__doc__)
    parser.add_argument("--payments", type=int, default=3_000, help="payments per method and round")
    parser.add_argument("--tasks", type=int, default=800, help="concurrent calls of pay")
    parser.add_argument("--rounds", type=int, default=3, help="rounds of each method")
    parser.add_argument("--json", type=Path, help="write the results to this file as JSON")
    options = parser.parse_args(words)
    if min(options.payments, options.tasks, options.rounds) < 1:
        parser.error("--payments, --tasks and --rounds must be at least 1")
    return run_and_report(run_benchmark, build_table, options)
