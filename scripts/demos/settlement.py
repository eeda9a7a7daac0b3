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
from demos.expected_balances import Books, Row
from demos.network import DemoSetup, Terminal, money, run_demo
from localnet.network import OBSERVER, LocalNetwork

DAY = Path(__file__).with_name("day.csv")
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


def play(stage: DemoConsole, options: argparse.Namespace) -> int:
    """Run the settlement demo. Return 0 if all checks passed."""
    setting = DemoSetup("four banks settle a day of payments and verify every outcome", books=True)
    return run_demo(stage, options, setting, lambda *cast: asyncio.run(tell(*cast)))


async def tell(stage: DemoConsole, network: LocalNetwork) -> tuple[bool, dict[str, Any]]:
    """Run chapters 2 to 6. Return whether all checks passed, and the summary."""
    rows = list(demos.expected_balances.read(DAY))
    morning = [row for row in rows if row.payer == demos.day.CENTRAL_BANK]
    payments = [row for row in rows if row.payer != demos.day.CENTRAL_BANK]
    async with BankWallets(network) as tellers:
        books = demos.expected_balances.compute_expected_totals(rows, *tellers.limits)
        await issue(stage, tellers, morning, payments)
        day, night = await settle_day(stage, network, tellers, payments)
        held, result = await reconcile_ledger(stage, network, tellers, day, night, books)
    held &= verify_offline(stage, network, day)
    held &= await asyncio.to_thread(demos.sale.sell, stage, network)
    return held, result


async def issue(
    stage: DemoConsole, tellers: BankWallets, morning: list[Row], payments: list[Row]
) -> None:
    stage.chapter(
        "Open accounts and issue money",
        "The banks open customer accounts. The central bank issues dollars and euros.",
    )
    names = sorted({row.payer for row in payments} | {row.receiver for row in morning + payments})
    with stage.progress("opening accounts", len(names)) as bar:
        await tellers.open_accounts(names, bar.advance)
    stage.good(f"{len(names)} accounts opened at {len(tellers.banks)} banks, each with its own key")
    with stage.progress("issuing money", len(morning)) as bar:
        await tellers.issue(morning, bar.advance)
    for asset in demos.day.ASSETS:
        total = sum(row.amount_minor for row in morning if row.asset == asset)
        stage.good(f"{money(total)} {asset} issued by the central bank")


async def settle_day(
    stage: DemoConsole, network: LocalNetwork, tellers: BankWallets, payments: list[Row]
) -> tuple[DayResults, LeaderCrash]:
    stage.chapter(
        "Settle a day of payments and crash the leader",
        f"The wallet SDK signs {len(payments):,} payments from {DAY.name} and submits them to "
        "the four validators.",
    )
    night = LeaderCrash()
    with stage.progress("payments", len(payments)) as bar:
        running = asyncio.create_task(tellers.play(payments, PAYMENTS_PER_S, bar.advance))
        day = tellers.day
        await reached(day, running, int(KILL_AT * len(payments)))
        night.leader = await asyncio.to_thread(network.leader)
        victim = network.running[night.leader].pid
        done, night.killed_s = day.done, time.monotonic()
        await asyncio.to_thread(network.kill, night.leader)
        night.survivor = next(name for name in network.members if name != night.leader)
        night.height = await asyncio.to_thread(height, network, night.survivor)
        stage.fault(
            f"killed the leader, {night.leader}, after {done:,} payments (SIGKILL to process "
            f"{victim})"
        )
        await reached(day, running, int(RESTART_AT * len(payments)))
        stage.good(
            f"the other validators resumed after {day.longest_pause_ms(night.killed_s):,.0f} "
            "ms without a leader"
        )
        await catch_up(stage, network, night)
        await running
    stage.good(f"{day.done:,} payments are final, each with a verified receipt")
    return day, night


async def catch_up(stage: DemoConsole, network: LocalNetwork, night: LeaderCrash) -> None:
    """Restart the killed validator, and wait while it fetches and verifies the blocks that it
    missed.
    """
    process = await asyncio.to_thread(network.start, night.leader)
    began = time.monotonic()
    await asyncio.to_thread(network.wait_ready, night.leader)
    goal = await asyncio.to_thread(height, network, night.survivor)
    mine = await asyncio.to_thread(height, network, night.leader)
    while mine < goal and time.monotonic() < began + 30:
        await asyncio.sleep(0.02)
        mine = await asyncio.to_thread(height, network, night.leader)
    caught_up_ms = 1000 * (time.monotonic() - began)
    stage.check(
        mine >= goal,
        f"{night.leader} restarted (process {process.pid}) and caught up on "
        f"{goal - night.height} blocks in {caught_up_ms:,.0f} ms",
    )


def height(network: LocalNetwork, name: str) -> int:
    return int(network.status(name)["height"])


async def reached(day: DayResults, running: asyncio.Task[None], payments: int) -> None:
    """Wait until `payments` payments are final or the `running` task has ended."""
    while day.done < payments and not running.done():
        await asyncio.sleep(0.02)
    if running.done():
        await running


async def reconcile_ledger(
    stage: DemoConsole,
    network: LocalNetwork,
    tellers: BankWallets,
    day: DayResults,
    night: LeaderCrash,
    books: Books,
) -> tuple[bool, dict[str, Any]]:
    stage.chapter(
        "Reconcile the ledger",
        "Compare the ledger with totals that an independent script computes from the input file.",
    )
    roots = await asyncio.to_thread(network.wait_same_state, [*network.members, OBSERVER])
    balances = await tellers.balances(OBSERVER)
    issued = {asset: books.supply[asset] for asset in demos.day.ASSETS}
    held = {
        asset: sum(have for (_, name), have in balances.items() if name == asset)
        for asset in demos.day.ASSETS
    }
    expected = {key: amount for key, amount in books.balances.items() if amount}
    rejected = day.rejected()
    result = {
        "settled": day.settled(),
        "rejected": rejected,
        "payments_per_s": round(day.done / day.seconds, 1),
        "finality_p50_ms": round(day.percentile_ms(50), 2),
        "finality_p99_ms": round(day.percentile_ms(99), 2),
        "leaderless_ms": round(day.longest_pause_ms(night.killed_s), 1),
        "state_roots": roots,
        "balances_equal": balances == expected,
        "supply_conserved": held == issued,
    }
    stage.table("Summary", closing_rows(result, day))
    ok = stage.check(
        result["settled"] == books.settled - len(tellers.issued),
        "the number of settled payments matches the independent calculation",
    )
    ok &= stage.check(
        rejected == dict(sorted(books.rejected.items())),
        "the number of rejected payments matches for every reason code",
    )
    ok &= stage.check(balances == expected, f"{len(expected)} balances in the ledger match")
    told = await tellers.balances_in_books()
    ok &= stage.check(
        told == expected, f"{len(told)} balances in the books service (the indexer) match"
    )
    ok &= stage.check(
        held == issued, "supply conserved: " + ", ".join(f"{money(held[a])} {a}" for a in held)
    )
    ok &= stage.check(
        len(set(roots.values())) == 1,
        f"all {len(roots)} nodes, including the observer, have the same state root",
    )
    return ok, result


def closing_rows(result: dict[str, Any], day: DayResults) -> list[tuple[str, str]]:
    rows = [("settled", f"{result['settled']:,}")]
    rows += [(f"rejected: {reason}", f"{count:,}") for reason, count in result["rejected"].items()]
    rows += [
        ("duplicates (original receipt returned)", f"{day.repeated:,}"),
        ("payments per second (offered load)", f"{result['payments_per_s']:,.0f}"),
        (
            "finality p50 / p99",
            f"{result['finality_p50_ms']:.1f} / {result['finality_p99_ms']:.1f} ms",
        ),
        ("time without a leader", f"{result['leaderless_ms']:,.0f} ms"),
    ]
    rows += [
        (f"state root of {name}", f"{root[:24]}…") for name, root in result["state_roots"].items()
    ]
    return rows


def verify_offline(stage: DemoConsole, network: LocalNetwork, day: DayResults) -> bool:
    stage.chapter(
        "Verify receipts offline",
        "Verification needs only the receipt and the genesis file. It does not contact the "
        "network or trust the sender.",
    )
    folder = network.folder / "receipts"
    folder.mkdir(exist_ok=True)
    terminal = Terminal(stage, network.folder)
    held = True
    for kind, document in day.samples().items():
        path = folder / f"{kind}.json"
        path.write_bytes(document)
        held &= terminal.verify(path, f"the receipt of a {kind} payment")
    return held
