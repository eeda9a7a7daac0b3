"""Compare the throughput of concurrent payers at two banks, of which only one screens.

Each payer has its own account and SDK wallet, and waits for one payment at a time. Both banks run a
books service, and take turns. Each rate is the median of its rounds. No payer is on the list, so a
payment that does not settle was declined wrongly. The run fails if a payment to a listed name
settles.
"""

import argparse
import asyncio
import csv
import time
from collections.abc import Sequence
from contextlib import AsyncExitStack
from pathlib import Path
from statistics import median
from typing import Any

from rich.table import Table

from benches import screened_network
from benches.measurement import run_concurrently
from benches.runner import BenchParser, build_run_table, run_and_report
from benches.screened_network import BANKS, LIST_FILE, BenchBank
from localnet.bulk_client import open_funded_accounts
from localnet.errors import ScriptError
from localnet.network import LocalNetwork
from localnet.waiting import TIMEOUT_S
from tallystick import LocalSigner, Settled, Timeouts, Wallet
from tallystick.network.wire.ids import AccountId

MODES = ("screened", "unscreened")
"""The modes of `BANKS`, in their order."""
TIMEOUTS = Timeouts(connect_s=30, answer_s=30, unreachable_s=TIMEOUT_S)
"""All wallets connect at the same time from one process, which can exceed the default timeouts."""


async def open_payers(network: LocalNetwork, bank: str, count: int) -> list[Wallet]:
    """Open and fund accounts at a bank, and return their wallets."""
    signers = [LocalSigner.generate() for _ in range(count)]
    keys = [signer.key for signer in signers]
    accounts = await open_funded_accounts(network, bank, network.members[0], keys, 100_000)
    return [
        Wallet(network.folder, signer, account, network.token(bank), timeouts=TIMEOUTS)
        for signer, account in zip(signers, accounts, strict=True)
    ]


async def make_payments(payers: Sequence[Wallet], count: int) -> tuple[float, int]:
    """Make `count` payments, and return the rate and the number that did not settle."""

    async def pay(index: int, number: int) -> bool:
        payee = payers[(index + 1 + number % (len(payers) - 1)) % len(payers)]
        return isinstance(await payers[index].pay(payee.account, "0.01", "USD"), Settled)

    started_s = time.monotonic()
    settled = sum(await run_concurrently(pay, count, len(payers)))
    return count / (time.monotonic() - started_s), count - settled


def start_screening(
    bank: BenchBank, payers: Sequence[Wallet], listed: AccountId, names_count: int
) -> None:
    """Name the bank's payers, give `listed` a name from the list, and start the fraud service."""
    network = bank.gateway.network
    unlisted_names = screened_network.write_sanctions_list(network.folder, names_count)
    names = [next(unlisted_names) for _ in payers]
    with (network.folder / LIST_FILE).open() as file:
        names.append(next(csv.DictReader(file))["name"])
    accounts = [*(payer.account for payer in payers), listed]
    rows = (f"{name},{account.hex()}\n" for name, account in zip(names, accounts, strict=True))
    (network.folder / "payees.csv").write_text("name,account\n" + "".join(rows))
    bank.run_command("payees", "import", "payees.csv")
    bank.start_screening()
    bank.wait_for_fraud_service()


async def measure_round(bank: BenchBank, payers: Sequence[Wallet], count: int) -> dict[str, Any]:
    """Measure one round. Its CPU time includes the work that follows the last payment."""
    network = bank.gateway.network
    cpu_before_s, payers_before_s = screened_network.read_cpu_s(network.pids), time.process_time()
    per_s, declined = await make_payments(payers, count)
    payers_ms = round(1_000 * (time.process_time() - payers_before_s) / count, 2)
    await asyncio.to_thread(bank.wait_for_fraud_service)
    cpu_ms = screened_network.compute_cpu_ms(network.pids, cpu_before_s, count)
    return {"per_s": per_s, "declined": declined, "cpu_ms": {"payers": payers_ms, **cpu_ms}}


def summarize_rounds(rounds: Sequence[dict[str, Any]]) -> dict[str, Any]:
    """Return the medians without the first round, and the declined payments of all rounds."""
    warm_up, *measured = rounds
    return {
        "per_s": round(median(run["per_s"] for run in measured), 1),
        "declined": sum(run["declined"] for run in rounds),
        "cpu_ms": {
            name: median(run["cpu_ms"][name] for run in measured) for name in warm_up["cpu_ms"]
        },
    }


async def compare_banks(network: LocalNetwork, options: argparse.Namespace) -> dict[str, Any]:
    bank, _ = [await asyncio.to_thread(BenchBank.create, network, name) for name in BANKS]
    listed, *screened = await open_payers(network, BANKS[0], 1 + options.payers)
    unscreened = await open_payers(network, BANKS[1], options.payers)
    await asyncio.to_thread(start_screening, bank, screened, listed.account, options.names)
    rounds: dict[str, list[dict[str, Any]]] = {mode: [] for mode in MODES}
    async with AsyncExitStack() as stack:
        for wallet in (*screened, *unscreened):
            await stack.enter_async_context(wallet)
        # The first round is a warm-up, in which the online model learns from every payment.
        for _ in range(1 + options.rounds):
            for mode, payers in zip(MODES, (screened, unscreened), strict=True):
                rounds[mode].append(await measure_round(bank, payers, options.payments))
        if isinstance(await screened[0].pay(listed.account, "0.01", "USD"), Settled):
            raise ScriptError("a payment to a listed name settled, so the bank does not screen")
    return {mode: summarize_rounds(runs) for mode, runs in rounds.items()}


def run_benchmark(folder: Path, options: argparse.Namespace) -> dict[str, Any]:
    with screened_network.run_validators(folder / "network", options.members, False) as network:
        modes = asyncio.run(compare_banks(network, options))
    ratio = round(modes["screened"]["per_s"] / modes["unscreened"]["per_s"], 2)
    return {"ratio": ratio, **modes}


def build_table(result: dict[str, Any]) -> Table:
    rows = {"payments/s": "{per_s:,.0f}", "declined": "{declined}"}
    rows |= screened_network.list_cpu_rows(result["screened"])
    title = f"screened ÷ unscreened: {result['ratio']:.2f}"
    return build_run_table(title, {mode: result[mode] for mode in MODES}, rows)


def main(words: list[str]) -> int:
    parser = BenchParser("screened", __doc__)
    parser.add_number("--payers", 100, "concurrent payers at each bank", 2)
    parser.add_number("--payments", 3_000, "payments per bank and round", 1)
    parser.add_number("--rounds", 3, "rounds of each bank", 1)
    parser.add_number("--names", 40_000, "names on the sanctions list", 1)
    parser.add_number("--members", 1, "validators", 1)
    return run_and_report(run_benchmark, build_table, parser.parse_args(words))
