"""Compares ways of paying with the SDK: the benchmarks `ids`, `requests` and `sdk`.

One wallet pays another on a network of four validators. The ways take turns, so that other activity
on the machine affects them equally, and only the difference between them is meaningful.
"""

import argparse
import asyncio
import secrets
import time
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from functools import partial
from pathlib import Path
from statistics import median, quantiles
from typing import Any

from benches.measurement import run_concurrently, run_network
from benches.runner import BenchParser, Result, build_run_table, run_and_report
from localnet.bulk_client import load_root_wallet
from localnet.errors import ScriptError
from localnet.network import LocalNetwork
from tallystick import Settled, Wallet
from tallystick.network.wire.ids import PaymentId
from tallystick.wallet.core import tx_builder

BULK, PAY, PAY_WITH_ID = METHODS = ("submit_many", "pay", "pay with an idempotency key")
LATENCY_ROWS = {"p50": "{p50_ms:.1f} ms", "p90": "{p90_ms:.1f} ms"}
RATE_ROWS = {"payments/s": "{per_s:,}", "÷ submit_many": "{ratio:.2f}", "app CPU, µs": "{cpu_us}"}

Workload = Callable[[Wallet, Wallet, argparse.Namespace], Coroutine[Any, Any, Result]]
"""Measures payments from the first wallet to the second."""
Calls = dict[str, Callable[[], Awaitable[object]]]
"""One round's payments by kind, in the order in which they are made."""


def measure(workload: Workload, folder: Path, options: argparse.Namespace) -> Result:
    async def fund_and_run() -> Result:
        async with (
            load_root_wallet(network, "central-bank") as issuer,
            load_root_wallet(network, "bank-a") as payer,
            load_root_wallet(network, "bank-b") as payee,
        ):
            await issuer.issue(payer.account, "1000000.00", "USD")
            return await workload(payer, payee, options)

    with run_network(LocalNetwork.init(folder / "network")) as network:
        return asyncio.run(fund_and_run())


def check_settled(outcomes: Sequence[object]) -> None:
    for outcome in outcomes:
        if not isinstance(outcome, Settled):
            raise ScriptError(f"a payment did not settle: {outcome}")


async def measure_latencies(
    build_round: Callable[[int], Calls], count: int, warm_up: int
) -> Result:
    """Make each round's payments one at a time, and return the percentiles of each kind."""
    latencies_ms: dict[str, list[float]] = {}
    for number in range(warm_up + count):
        for kind, pay in build_round(number).items():
            started_s = time.perf_counter()
            check_settled([await pay()])
            latencies_ms.setdefault(kind, []).append(1_000 * (time.perf_counter() - started_s))
    return {
        kind: {
            "p50_ms": round(median(times[warm_up:]), 2),
            "p90_ms": round(quantiles(times[warm_up:], n=10)[-1], 2),
        }
        for kind, times in latencies_ms.items()
    }


async def compare_ids(payer: Wallet, payee: Wallet, options: argparse.Namespace) -> Result:
    def build_round(number: int) -> Calls:
        pay = partial(payer.pay, payee.account, "1.00", "USD")
        pay_order = partial(pay, id=f"order-{number}")
        return {"no id": pay, "an id of one's own": pay_order, "the same again": pay_order}

    return {
        "rounds": options.rounds,
        "payments": await measure_latencies(build_round, options.rounds, 3),
    }


async def compare_requests(payer: Wallet, payee: Wallet, options: argparse.Namespace) -> Result:
    def build_round(number: int) -> Calls:
        request = str(payee.request("1.00", "USD", f"order-{number}"))
        calls: Calls = {
            "request": partial(payer.pay_request, request),
            "plain": partial(payer.pay, payee.account, "1.00", "USD"),
        }
        return dict(reversed(calls.items())) if number % 2 else calls

    return await measure_latencies(build_round, options.count, 10) | {"payments": options.count}


async def compare_methods(payer: Wallet, payee: Wallet, options: argparse.Namespace) -> Result:
    fields: dict[str, Any] = {"creditor": payee.account, "amount": "0.01", "asset": "USD"}
    build_transfer = partial(tx_builder.transfer, payer.terms, account=payer.account, **fields)

    async def measure_round(method: str, count: int) -> tuple[float, float]:
        """Return the payments per second, and this process's CPU time per payment in µs."""

        async def pay(*_: int) -> object:
            id_ = secrets.token_hex(32) if method == PAY_WITH_ID else None
            return await payer.pay(payee.account, "0.01", "USD", id=id_)

        ids = [PaymentId(secrets.token_bytes(32)) for _ in range(count if method == BULK else 0)]
        signed = [payer.sign(build_transfer(id=id_, now_ms=payer.now_ms())) for id_ in ids]
        started_s, started_cpu_s = time.perf_counter(), time.process_time()
        outcomes = await (
            payer.submit_many(signed) if signed else run_concurrently(pay, count, options.tasks)
        )
        seconds, cpu_s = time.perf_counter() - started_s, time.process_time() - started_cpu_s
        check_settled(outcomes)
        return count / seconds, 1e6 * cpu_s / count

    rounds: dict[str, list[tuple[float, float]]] = {method: [] for method in METHODS}
    for count in (100, *[options.payments] * options.rounds):  # the first opens the connections
        for method in METHODS:
            rounds[method].append(await measure_round(method, count))
    medians = {method: [*map(median, zip(*rounds[method][1:], strict=True))] for method in METHODS}
    methods = {
        method: {
            "per_s": round(rate),
            "ratio": round(rate / medians[BULK][0], 2),
            "cpu_us": round(cpu_us),
        }
        for method, (rate, cpu_us) in medians.items()
    }
    return {"tasks": options.tasks, "methods": methods}


def run_ids(words: list[str]) -> int:
    """Measure the extra latency of a payment with an idempotency key, which the wallet checks for
    earlier use before signing.
    """
    parser = BenchParser("ids", run_ids.__doc__)
    parser.add_number("--rounds", 200, "payments of each kind", 2)
    return run_and_report(
        partial(measure, compare_ids),
        lambda result: build_run_table("time to finality", result["payments"], LATENCY_ROWS),
        parser.parse_args(words),
    )


def run_requests(words: list[str]) -> int:
    """Compare the latency of paying a payment request with that of a plain payment."""
    parser = BenchParser("requests", run_requests.__doc__)
    parser.add_number("--count", 200, "payments of each kind", 2)
    return run_and_report(
        partial(measure, compare_requests),
        lambda result: build_run_table(
            "time to finality", {kind: result[kind] for kind in ("plain", "request")}, LATENCY_ROWS
        ),
        parser.parse_args(words),
    )


def run_sdk(words: list[str]) -> int:
    """Compare the throughput of concurrent `pay` calls in one process with that of `submit_many`.

    Each rate is the median of its rounds. The time of `pay` includes building and signing each
    payment. `submit_many` gets transactions that are already signed.
    """
    parser = BenchParser("sdk", run_sdk.__doc__)
    parser.add_number("--payments", 3_000, "payments per method and round", 1)
    parser.add_number("--tasks", 800, "concurrent calls of pay", 1)
    parser.add_number("--rounds", 3, "rounds of each method", 1)
    return run_and_report(
        partial(measure, compare_methods),
        lambda result: build_run_table("one process", result["methods"], RATE_ROWS),
        parser.parse_args(words),
    )
