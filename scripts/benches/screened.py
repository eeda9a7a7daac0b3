"""Compare the throughput of concurrent payers at two banks, of which only one screens.

Each payer has its own account and SDK wallet, and waits for one payment at a time. Both banks run a
books service, and take turns. Each rate is the median of its rounds. Nobody is on the list, so a
payment that does not settle was declined wrongly.
"""

import argparse
import asyncio
import secrets
import time
from collections.abc import Sequence
from contextlib import AsyncExitStack
from pathlib import Path
from statistics import median
from typing import Any

from rich.table import Table

from benches import screened_network
from benches.measurement import describe_machine
from benches.runner import run_and_report
from benches.screened_network import BANKS, BenchBank
from localnet.bulk_client import (
    NodeClient,
    TransactionFactory,
    find_highest_tier_limits,
    load_root_signer,
    submit_until_final,
)
from localnet.network import LocalNetwork
from tallystick import LocalSigner, Settled, Wallet
from tallystick.network.wire.ids import AccountId

MODES = ("screened", "unscreened")
"""The modes of `BANKS`, in their order."""


async def open_payers(network: LocalNetwork, bank: str, count: int) -> list[Wallet]:
    """Open and fund accounts at a bank, and return their wallets."""
    factory, node = TransactionFactory.of(network), network.members[0]
    tier, _, _ = find_highest_tier_limits(network, "USD")
    root, issuer = (load_root_signer(network, name) for name in (bank, "central-bank"))
    signers = [LocalSigner.generate() for _ in range(count)]
    openings = [
        factory.open_account(bank, root, signer.key, tier, secrets.token_bytes(32))
        for signer in signers
    ]
    async with NodeClient.for_node(network, node, bank) as client:
        accounts = [
            AccountId(result.opened) for result in await submit_until_final(client, openings)
        ]
    issues = [
        factory.issue("central-bank", issuer, account, "USD", 100_000, secrets.token_bytes(32))
        for account in accounts
    ]
    async with NodeClient.for_node(network, node, "central-bank") as client:
        await submit_until_final(client, issues)
    return [
        Wallet(network.folder, signer, account, network.token(bank))
        for signer, account in zip(signers, accounts, strict=True)
    ]


async def measure_round(payers: Sequence[Wallet], count: int) -> tuple[float, int]:
    """Make `count` payments, and return the rate and the number that did not settle."""
    numbers = iter(range(count))
    declined = 0

    async def pay_in_loop(index: int) -> None:
        nonlocal declined
        for number in numbers:
            payee = payers[(index + 1 + number % (len(payers) - 1)) % len(payers)]
            outcome = await payers[index].pay(payee.account, "0.01", "USD")
            declined += not isinstance(outcome, Settled)

    started_s = time.monotonic()
    await asyncio.gather(*map(pay_in_loop, range(len(payers))))
    return count / (time.monotonic() - started_s), declined


async def compare_banks(network: LocalNetwork, options: argparse.Namespace) -> dict[str, Any]:
    names = screened_network.write_sanctions_list(network, options.names, options.payers)
    payers = [await open_payers(network, name, options.payers) for name in BANKS]
    bank, _ = [await asyncio.to_thread(BenchBank.create, network, name) for name in BANKS]
    rows = (f"{name},{payer.account.hex()}\n" for name, payer in zip(names, payers[0], strict=True))
    (network.folder / "payees.csv").write_text("name,account\n" + "".join(rows))
    bank.run_command("payees", "import", "payees.csv")
    bank.start_screening()
    rounds: dict[str, list[dict[str, Any]]] = {mode: [] for mode in MODES}
    async with AsyncExitStack() as stack:
        for wallet in (*payers[0], *payers[1]):
            await stack.enter_async_context(wallet)
        await asyncio.to_thread(bank.wait_for_fraud_service)
        for count in (options.payers, *[options.payments] * options.rounds):  # with a warm-up
            for mode, wallets in zip(MODES, payers, strict=True):
                cpu_before_s = screened_network.read_cpu_s(network)
                per_s, declined = await measure_round(wallets, count)
                await asyncio.to_thread(bank.wait_for_fraud_service)
                cpu_ms = screened_network.compute_cpu_ms(network, cpu_before_s, count)
                rounds[mode].append({"per_s": per_s, "declined": declined, "cpu_ms": cpu_ms})
    return {
        mode: {
            "per_s": round(median(run["per_s"] for run in runs[1:])),
            "declined": sum(run["declined"] for run in runs),
            "cpu_ms": {
                name: median(run["cpu_ms"][name] for run in runs[1:]) for name in network.running
            },
        }
        for mode, runs in rounds.items()
    }


def run_benchmark(folder: Path, options: argparse.Namespace) -> dict[str, Any]:
    machine = describe_machine()
    with screened_network.run_validators(folder / "network", options.members, False) as network:
        modes = asyncio.run(compare_banks(network, options))
    ratio = round(modes["screened"]["per_s"] / modes["unscreened"]["per_s"], 2)
    return {"machine": machine, "ratio": ratio, **modes}


def build_table(result: dict[str, Any]) -> Table:
    table = Table("", *MODES, title=f"screened ÷ unscreened: {result['ratio']:.2f}")
    table.add_row("payments/s", *(str(result[mode]["per_s"]) for mode in MODES))
    table.add_row("declined", *(str(result[mode]["declined"]) for mode in MODES))
    for row in screened_network.format_cpu_rows([result[mode]["cpu_ms"] for mode in MODES]):
        table.add_row(*row)
    return table


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser("bench screened", description=__doc__)
    for name, default, description in (
        ("payers", 100, "concurrent payers at each bank"),
        ("payments", 3_000, "payments per bank and round"),
        ("rounds", 3, "rounds of each bank"),
        ("names", 40_000, "names on the sanctions list"),
        ("members", 1, "validators"),
    ):
        parser.add_argument(f"--{name}", type=int, default=default, help=description)
    parser.add_argument("--json", type=Path, metavar="FILE")
    options = parser.parse_args(arguments)
    if options.payers < 2 or min(options.payments, options.rounds) < 1:
        parser.error("--payers must be at least 2, and --payments and --rounds at least 1")
    return run_and_report(run_benchmark, build_table, options)
