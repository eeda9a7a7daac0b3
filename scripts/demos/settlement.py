"""The `settlement` demo: four banks settle a day of payments, survive a leader crash, and verify
every outcome.

It has six chapters: create a network, issue money, settle the payments, reconcile them with an
independent calculation (`demos.expected_balances`), verify receipts offline, and pay a shop.
Nothing is mocked. The processes, signatures, SIGKILL and files are real, and the summary is
computed from verified receipts and certified state.
"""

import argparse
import asyncio
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import demos.day
import demos.expected_balances
import demos.sale
from demos.bank_clients import BankWallets, DayResults
from demos.display import DemoConsole
from demos.expected_balances import ExpectedTotals, Row
from demos.network import DemoSetup, Terminal, format_money, run_demo
from localnet.network import OBSERVER, LocalNetwork

DAY_FILE = Path(__file__).with_name("day.csv")
PAYMENTS_PER_S = 450
"""The submission rate. The day takes twelve seconds at this rate, which is far below the network's
capacity.
"""
KILL_AT, RESTART_AT = 0.35, 0.65
"""The fractions of the day's payments after which the leader is killed and restarted."""


@dataclass(slots=True)
class LeaderCrash:
    """Details of the leader crash that the demo causes."""

    leader: str = ""
    survivor: str = ""
    """The validator to query while the leader is down."""
    killed_s: float = 0.0
    height: int = 0
    """The survivor's height just after the leader was killed."""


def run(console: DemoConsole, options: argparse.Namespace) -> int:
    """Run the settlement demo. Return 0 if all checks passed."""
    setup = DemoSetup("four banks settle a day of payments and verify every outcome", books=True)
    return run_demo(console, options, setup, lambda *args: asyncio.run(run_chapters(*args)))


async def run_chapters(console: DemoConsole, network: LocalNetwork) -> tuple[bool, dict[str, Any]]:
    """Run chapters 2 to 6. Return whether all checks passed, and the summary."""
    rows = list(demos.expected_balances.read_rows(DAY_FILE))
    issuances = [row for row in rows if row.payer == demos.day.CENTRAL_BANK]
    payments = [row for row in rows if row.payer != demos.day.CENTRAL_BANK]
    async with BankWallets(network) as wallets:
        expected_totals = demos.expected_balances.compute_expected_totals(rows, *wallets.limits)
        await open_and_fund_accounts(console, wallets, issuances, payments)
        day, crash = await settle_day(console, network, wallets, payments)
        passed, summary = await reconcile_ledger(
            console, network, wallets, day, crash, expected_totals
        )
    passed &= verify_receipts_offline(console, network, day)
    passed &= await asyncio.to_thread(demos.sale.run_sale_chapter, console, network)
    return passed, summary


async def open_and_fund_accounts(
    console: DemoConsole, wallets: BankWallets, issuances: list[Row], payments: list[Row]
) -> None:
    console.begin_chapter(
        "Open accounts and issue money",
        "The banks open customer accounts. The central bank issues dollars and euros.",
    )
    customer_names = sorted(
        {row.payer for row in payments} | {row.receiver for row in issuances + payments}
    )
    with console.progress("opening accounts", len(customer_names)) as bar:
        await wallets.open_accounts(customer_names, bar.advance)
    console.print_success(
        f"{len(customer_names)} accounts opened at {len(wallets.banks)} banks, each with its own key"
    )
    with console.progress("issuing money", len(issuances)) as bar:
        await wallets.issue(issuances, bar.advance)
    for asset in demos.day.ASSETS:
        total = sum(row.amount_minor for row in issuances if row.asset == asset)
        console.print_success(f"{format_money(total)} {asset} issued by the central bank")


async def settle_day(
    console: DemoConsole, network: LocalNetwork, wallets: BankWallets, payments: list[Row]
) -> tuple[DayResults, LeaderCrash]:
    console.begin_chapter(
        "Settle a day of payments and crash the leader",
        f"The wallet SDK signs {len(payments):,} payments from {DAY_FILE.name} and submits them to "
        "the four validators.",
    )
    crash = LeaderCrash()
    with console.progress("payments", len(payments)) as bar:
        payments_task = asyncio.create_task(
            wallets.submit_payments(payments, PAYMENTS_PER_S, bar.advance)
        )
        day = wallets.day
        await wait_for_payments(day, payments_task, int(KILL_AT * len(payments)))
        crash.leader = await asyncio.to_thread(network.find_leader)
        leader_pid = network.running[crash.leader].pid
        final_count = day.completed_count
        crash.killed_s = time.monotonic()
        await asyncio.to_thread(network.kill, crash.leader)
        crash.survivor = next(name for name in network.members if name != crash.leader)
        crash.height = await asyncio.to_thread(fetch_height, network, crash.survivor)
        console.print_injected_fault(
            f"killed the leader, {crash.leader}, after {final_count:,} payments (SIGKILL to process "
            f"{leader_pid})"
        )
        await wait_for_payments(day, payments_task, int(RESTART_AT * len(payments)))
        console.print_success(
            f"the other validators resumed after {day.longest_pause_ms(crash.killed_s):,.0f} "
            "ms without a leader"
        )
        await restart_and_catch_up(console, network, crash)
        await payments_task
    console.print_success(
        f"{day.completed_count:,} payments are final, each with a verified receipt"
    )
    return day, crash


async def restart_and_catch_up(
    console: DemoConsole, network: LocalNetwork, crash: LeaderCrash
) -> None:
    """Restart the killed validator, and wait while it fetches and verifies the blocks that it
    missed.
    """
    process = await asyncio.to_thread(network.start, crash.leader)
    started_s = time.monotonic()
    await asyncio.to_thread(network.wait_ready, crash.leader)
    target_height = await asyncio.to_thread(fetch_height, network, crash.survivor)
    current_height = await asyncio.to_thread(fetch_height, network, crash.leader)
    while current_height < target_height and time.monotonic() < started_s + 30:
        await asyncio.sleep(0.02)
        current_height = await asyncio.to_thread(fetch_height, network, crash.leader)
    caught_up_ms = 1000 * (time.monotonic() - started_s)
    console.check(
        current_height >= target_height,
        f"{crash.leader} restarted (process {process.pid}) and caught up on "
        f"{target_height - crash.height} blocks in {caught_up_ms:,.0f} ms",
    )


def fetch_height(network: LocalNetwork, name: str) -> int:
    return int(network.status(name)["height"])


async def wait_for_payments(
    day: DayResults, payments_task: asyncio.Task[None], payments: int
) -> None:
    """Wait until `payments` payments are final or the `payments_task` task has ended."""
    while day.completed_count < payments and not payments_task.done():
        await asyncio.sleep(0.02)
    if payments_task.done():
        await payments_task


async def reconcile_ledger(
    console: DemoConsole,
    network: LocalNetwork,
    wallets: BankWallets,
    day: DayResults,
    crash: LeaderCrash,
    expected_totals: ExpectedTotals,
) -> tuple[bool, dict[str, Any]]:
    console.begin_chapter(
        "Reconcile the ledger",
        "Compare the ledger with totals that an independent script computes from the input file.",
    )
    roots = await asyncio.to_thread(network.wait_for_same_state, [*network.members, OBSERVER])
    balances = await wallets.fetch_node_balances(OBSERVER)
    issued = {asset: expected_totals.supply[asset] for asset in demos.day.ASSETS}
    total_balances = {
        asset: sum(
            balance_minor
            for (_, balance_asset), balance_minor in balances.items()
            if balance_asset == asset
        )
        for asset in demos.day.ASSETS
    }
    expected = {key: amount for key, amount in expected_totals.balances.items() if amount}
    rejected = day.count_rejections()
    summary = {
        "settled": day.count_settled(),
        "rejected": rejected,
        "payments_per_s": round(day.completed_count / day.seconds, 1),
        "finality_p50_ms": round(day.percentile_ms(50), 2),
        "finality_p99_ms": round(day.percentile_ms(99), 2),
        "leaderless_ms": round(day.longest_pause_ms(crash.killed_s), 1),
        "state_roots": roots,
        "balances_equal": balances == expected,
        "supply_conserved": total_balances == issued,
    }
    console.print_table("Summary", build_summary_rows(summary, day))
    passed = console.check(
        summary["settled"] == expected_totals.settled - len(wallets.issued),
        "the number of settled payments matches the independent calculation",
    )
    passed &= console.check(
        rejected == dict(sorted(expected_totals.rejected.items())),
        "the number of rejected payments matches for every reason code",
    )
    passed &= console.check(balances == expected, f"{len(expected)} balances in the ledger match")
    indexed_balances = await wallets.fetch_books_balances()
    passed &= console.check(
        indexed_balances == expected,
        f"{len(indexed_balances)} balances in the books service (the indexer) match",
    )
    passed &= console.check(
        total_balances == issued,
        "supply conserved: "
        + ", ".join(f"{format_money(total_balances[code])} {code}" for code in total_balances),
    )
    passed &= console.check(
        len(set(roots.values())) == 1,
        f"all {len(roots)} nodes, including the observer, have the same state root",
    )
    return passed, summary


def build_summary_rows(summary: dict[str, Any], day: DayResults) -> list[tuple[str, str]]:
    rows = [("settled", f"{summary['settled']:,}")]
    rows += [(f"rejected: {reason}", f"{count:,}") for reason, count in summary["rejected"].items()]
    rows += [
        ("duplicates (original receipt returned)", f"{day.repeated:,}"),
        ("payments per second (offered load)", f"{summary['payments_per_s']:,.0f}"),
        (
            "finality p50 / p99",
            f"{summary['finality_p50_ms']:.1f} / {summary['finality_p99_ms']:.1f} ms",
        ),
        ("time without a leader", f"{summary['leaderless_ms']:,.0f} ms"),
    ]
    rows += [
        (f"state root of {name}", f"{root[:24]}…") for name, root in summary["state_roots"].items()
    ]
    return rows


def verify_receipts_offline(console: DemoConsole, network: LocalNetwork, day: DayResults) -> bool:
    console.begin_chapter(
        "Verify receipts offline",
        "Verification needs only the receipt and the genesis file. It does not contact the "
        "network or trust the sender.",
    )
    folder = network.folder / "receipts"
    folder.mkdir(exist_ok=True)
    terminal = Terminal(console, network.folder)
    passed = True
    for kind, document in day.sample_receipts().items():
        path = folder / f"{kind}.json"
        path.write_bytes(document)
        passed &= terminal.check_offline_verification(path, f"the receipt of a {kind} payment")
    return passed
