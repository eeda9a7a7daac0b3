"""The `settlement` demo: four banks settle a day of payments, survive a leader crash, and verify
every outcome.

It has six chapters: create a network, issue money, settle the payments, reconcile them with an
independent calculation (`demos.expected_balances`), verify receipts offline, and pay a shop.
Nothing is mocked. The processes, signatures, SIGKILL and files are real, and the summary is
computed from verified receipts and certified state.
"""

import asyncio
import shlex
import time
from collections import Counter
from contextlib import aclosing
from pathlib import Path

from demos.bank_clients import BankWallets
from demos.day import ASSETS
from demos.expected_balances import ExpectedTotals, Row, compute_expected_totals, read_rows
from demos.network import CENTRAL_BANK, Demo, format_money
from localnet.network import BOOKS, OBSERVER
from localnet.waiting import wait_until

DAY_FILE = Path(__file__).with_name("day.csv")
PAYMENTS_PER_S = 450
"""The submission rate. The day takes twelve seconds at this rate, which is far below the network's
capacity.
"""
KILL_AT, RESTART_AT = 0.35, 0.65
"""The fractions of the day's payments after which the leader is killed and restarted."""


def select_quick_rows(rows: list[Row]) -> list[Row]:
    """Return the funding and payments of every fourth payer. No outcome depends on other payers."""
    payers = set(sorted({row.payer for row in rows} - {CENTRAL_BANK})[::4])
    return [
        row for row in rows if (row.receiver if row.payer == CENTRAL_BANK else row.payer) in payers
    ]


class SettlementDemo(Demo):
    """The default demo, whose network the README's example uses."""

    headline = "four banks settle a day of payments and verify every outcome"

    def run_chapters(self) -> None:
        asyncio.run(self.run_day())
        self.verify_receipts_offline()
        self.pay_shop()

    def print_next_steps(self) -> None:
        console, summary = self.console, self.summary
        rejected = sum(summary["rejected"].values())
        console.print_heading("What happened")
        for line in (
            f"Four banks settled {summary['settled']:,} payments, and the ledger rejected {rejected:,}.",
            f"The leader crashed, and payments resumed after {summary['leaderless_ms']:,.0f} ms.",
            "No payment was lost or paid twice: all balances match a separate calculation.",
            "Receipts were verified offline, with only the genesis file.",
        ):
            console.print_line(line)
        if self.options.keep:
            super().print_next_steps()
            return
        console.print_heading("Try next")
        for command, purpose in (
            ("--keep", "leave the network running, and pay on it"),
            ("production", "two banks with every control turned on"),
            ("--list", "find the demo for your role"),
        ):
            console.print_command(f"./scripts/demo {command:12} # {purpose}")
        console.print_line("To write your first program, follow docs/quickstart.md.")

    async def run_day(self) -> None:
        rows = list(read_rows(DAY_FILE))
        if self.options.quick:
            rows = select_quick_rows(rows)
        issuances = [row for row in rows if row.payer == CENTRAL_BANK]
        payments = [row for row in rows if row.payer != CENTRAL_BANK]
        async with aclosing(BankWallets(self.network)) as self.wallets:
            self.day = self.wallets.day
            await self.open_and_fund_accounts(issuances, payments)
            await self.settle_day(payments)
            await self.reconcile(
                compute_expected_totals(rows, *self.wallets.limits), len(issuances)
            )

    async def open_and_fund_accounts(self, issuances: list[Row], payments: list[Row]) -> None:
        self.console.begin_chapter(
            "Open accounts and issue money",
            "The banks open customer accounts. The central bank issues dollars and euros.",
        )
        names = {row.payer for row in payments} | {row.receiver for row in issuances + payments}
        with self.console.progress("opening accounts", len(names)) as advance:
            await self.wallets.open_accounts(sorted(names), advance)
        self.console.print_success(
            f"{len(names)} accounts opened at 4 banks, each with its own key"
        )
        with self.console.progress("issuing money", len(issuances)) as advance:
            await self.wallets.issue(issuances, advance)
        for asset in ASSETS:
            total = sum(row.amount_minor for row in issuances if row.asset == asset)
            self.console.print_success(f"{format_money(total)} {asset} issued by the central bank")

    async def settle_day(self, payments: list[Row]) -> None:
        self.console.begin_chapter(
            "Settle a day of payments and crash the leader",
            f"The wallet SDK signs {len(payments):,} payments from {DAY_FILE.name} and submits "
            "them to the four validators.",
        )

        async def wait_for_share(share: float) -> None:
            while self.day.completed_count < share * len(payments):
                if (await asyncio.wait([task], timeout=0.02))[0]:
                    return task.result()
            return None

        with self.console.progress("payments", len(payments)) as advance:
            task = asyncio.create_task(
                self.wallets.submit_payments(payments, PAYMENTS_PER_S, advance)
            )
            await wait_for_share(KILL_AT)
            leader, height = await asyncio.to_thread(self.kill_leader)
            await wait_for_share(RESTART_AT)
            self.console.print_success(
                f"the other validators resumed after {self.day.longest_pause_ms(self.killed_s):,.0f}"
                " ms without a leader"
            )
            await asyncio.to_thread(self.restart_and_catch_up, leader, height)
            await task
        self.console.print_success(
            f"{self.day.completed_count:,} payments are final, each with a verified receipt"
        )

    def kill_leader(self) -> tuple[str, int]:
        """Kill the leader, and return its name and the other validators' height."""
        leader = self.network.find_leader()
        pid, count = self.network.running[leader].pid, self.day.completed_count
        self.killed_s = time.monotonic()
        self.network.kill(leader)
        self.console.print_injected_fault(
            f"killed the leader, {leader}, after {count:,} payments (SIGKILL to process {pid})"
        )
        return leader, self.fetch_height()

    def restart_and_catch_up(self, name: str, killed_height: int) -> None:
        """Restart the killed validator, and wait while it fetches the blocks that it missed."""
        pid, started_s = self.network.start(name).pid, time.monotonic()
        self.network.wait_ready(name)
        height = self.fetch_height()
        wait_until(
            lambda: self.network.status(name)["height"] >= height, f"{name} did not catch up"
        )
        self.console.print_success(
            f"{name} restarted (process {pid}) and caught up on {height - killed_height} blocks in "
            f"{1000 * (time.monotonic() - started_s):,.0f} ms"
        )

    def fetch_height(self) -> int:
        return int(max(status["height"] for status in self.network.fetch_statuses()))

    async def reconcile(self, expected: ExpectedTotals, issuance_count: int) -> None:
        self.console.begin_chapter(
            "Reconcile the ledger",
            "Compare the ledger with totals that an independent script computes from the input file.",
        )
        roots = await asyncio.to_thread(
            self.network.wait_for_same_state, [*self.network.members, OBSERVER]
        )
        self.summarize_day(roots)
        claim = "the number of settled payments matches the independent calculation"
        self.expect(self.summary["settled"], expected.settled - issuance_count, claim)
        claim = "the number of rejected payments matches for every reason code"
        self.expect(self.summary["rejected"], expected.rejected, claim)
        expected_balances = {entry for entry in expected.balances.items() if entry[1]}
        for server, label in (OBSERVER, "the ledger"), (BOOKS, "the books service (the indexer)"):
            balances = await self.wallets.fetch_balances(server)
            differences = sorted(balances.items() ^ expected_balances)[:10]
            self.check(not differences, f"{len(balances)} balances in {label} match", differences)
        supply = Counter[str]()
        for (_, asset), balance_minor in balances.items():
            supply[asset] += balance_minor
        totals = ", ".join(f"{format_money(supply[asset])} {asset}" for asset in ASSETS)
        self.expect(supply, expected.supply, f"supply conserved: {totals}")
        self.summary |= {"balances_equal": True, "supply_conserved": True}

    def summarize_day(self, roots: dict[str, str]) -> None:
        day, summary = self.day, self.summary
        summary |= {
            "settled": day.count_settled(),
            "rejected": day.count_rejections(),
            "payments_per_s": round(day.completed_count / day.seconds, 1),
            "finality_p50_ms": round(day.percentile_ms(50), 2),
            "finality_p99_ms": round(day.percentile_ms(99), 2),
            "leaderless_ms": round(day.longest_pause_ms(self.killed_s), 1),
        }
        finality = "{finality_p50_ms:.1f} / {finality_p99_ms:.1f} ms".format_map(summary)
        rows = [
            ("settled", f"{summary['settled']:,}"),
            *(
                (f"rejected: {reason}", f"{count:,}")
                for reason, count in summary["rejected"].items()
            ),
            ("duplicates (original receipt returned)", f"{day.repeated:,}"),
            ("payments per second (offered load)", f"{summary['payments_per_s']:,.0f}"),
            ("finality p50 / p99", finality),
            ("time without a leader", f"{summary['leaderless_ms']:,.0f} ms"),
            *((f"state root of {name}", f"{root[:24]}…") for name, root in roots.items()),
        ]
        self.console.print_table("Summary", rows)

    def verify_receipts_offline(self) -> None:
        self.console.begin_chapter(
            "Verify receipts offline",
            "Verification needs only the receipt and the genesis file. It does not contact the "
            "network or trust the sender.",
        )
        (self.folder / "receipts").mkdir()
        for kind, document in self.day.sample_receipts().items():
            (self.folder / "receipts" / f"{kind}.json").write_bytes(document)
            self.terminal.verify_offline(
                f"receipts/{kind}.json", f"the receipt of a {kind} payment"
            )

    def pay_shop(self) -> None:
        self.console.begin_chapter(
            "Pay a shop's QR code",
            "The shop creates a payment request, as text and as a QR code. Its bank's signature "
            "identifies the payee.",
        )
        run, payer = self.terminal.run, self.network.root_accounts["bank-a"]
        run(f"issue {payer} 12.50 USD --id shopping --as {CENTRAL_BANK}", first=1)
        request = run("request 12.50 USD --for order-1001 --days 1 --as bank-b --qr").split("\n")[0]
        pay = f"pay {shlex.quote(request)} --as bank-a"
        self.check("order-1001" in run(pay), "the payer needed only the text of the request")
        self.check("already paid" in run(pay), "paying the same request again moves no money")
