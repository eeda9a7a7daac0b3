"""The `settlement-day` demo: four banks settle several times their money in one short business day,
with a gridlock that netting resolves, a customer cut-off, a close, and matching statements.

A day in progress cannot be shortened, so the demo publishes the cut-offs only after the day's
payments have settled. A slow machine therefore cannot miss them.
"""

import argparse
import asyncio
from contextlib import AsyncExitStack
from dataclasses import dataclass, field
from datetime import UTC, date, datetime
from decimal import Decimal
from random import Random
from typing import Any

from demos.display import DemoConsole
from demos.network import DemoSetup, load_root_wallet, run_demo
from localnet.network import BOOKS, LocalNetwork
from tallystick import BusinessDay, Interim, Outcome, Settled, Wallet
from tallystick.common.clock import unix_ms
from tallystick.network.wire.transactions.queues import date_to_number

CENTRAL_BANK = "central-bank"
BANKS = A, B, C, D = "bank-a", "bank-b", "bank-c", "bank-d"
OPENING_BALANCE = 100_000
GRIDLOCK = ((A, B, 250_000), (B, C, 260_000), (C, D, 270_000), (D, A, 240_000))
CYCLES = 8
INTERBANK_MS_MIN, INTERBANK_MS_MAX = 10_000, 90_000
"""The limits on the time between the two cut-offs. Within them, it is as long as the day's payments
took, so that it grows on a slow machine.
"""
TIMEOUT_S = 120.0

Summary = dict[str, Any]


def run(console: DemoConsole, options: argparse.Namespace) -> int:
    """Run the settlement day demo. Return 0 if all checks passed."""
    setup = DemoSetup("a business day with queues and netting", books=True, ready_timeout_s=150)
    return run_demo(console, options, setup, run_chapters)


def run_chapters(console: DemoConsole, network: LocalNetwork) -> tuple[bool, Summary]:
    """Run chapters 2 to 6. Return whether all checks passed, and the summary."""
    demo = SettlementDayDemo(console, network)
    passed = asyncio.run(demo.run())
    roots = network.wait_for_same_state(name for name in network.running if name != BOOKS)
    console.print_success(f"all {len(roots)} nodes have the same state")
    console.print_table("The day", list(demo.facts.items()))
    return passed, demo.facts | {"state_roots": roots}


@dataclass
class SettlementDayDemo:
    """The steps of the demo, and the state that they share."""

    stage: DemoConsole
    network: LocalNetwork
    wallets: dict[str, Wallet] = field(default_factory=dict)
    facts: Summary = field(default_factory=dict)
    expected: dict[str, Decimal] = field(default_factory=dict)
    """Each bank's balance according to its receipts."""
    settled: Decimal = Decimal(0)
    open_ms: int = field(default_factory=unix_ms)
    date: date = field(init=False)
    """The business date, which is set with the cut-offs."""

    async def run(self) -> bool:
        async with AsyncExitStack() as stack:
            for name in (CENTRAL_BANK, *BANKS):
                self.wallets[name] = await stack.enter_async_context(
                    load_root_wallet(self.network, name)
                )
            for step in (
                self.open,
                self.gridlock,
                self.settle_payments,
                self.close_day,
                self.reconcile_statements,
            ):
                if not await step():
                    return False
        return True

    async def open(self) -> bool:
        self.stage.begin_chapter(
            "Fund the banks", f"Each bank starts the day with {OPENING_BALANCE:,} USD."
        )
        issuer = self.wallets[CENTRAL_BANK]
        accounts = [self.wallets[name].account for name in BANKS]
        issued = await asyncio.gather(
            *(
                issuer.issue(account, str(OPENING_BALANCE), "USD", timeout_s=TIMEOUT_S)
                for account in accounts
            )
        )
        self.expected = dict.fromkeys(BANKS, Decimal(OPENING_BALANCE))
        return self.stage.check(all(issued), f"{OPENING_BALANCE * len(BANKS):,} USD is issued")

    async def gridlock(self) -> bool:
        self.stage.begin_chapter(
            "Resolve a gridlock", "Each bank owes the next one more than twice its balance."
        )
        plain_outcome = await self.wallets[A].pay(
            self.wallets[B].account, str(GRIDLOCK[0][2]), "USD", timeout_s=TIMEOUT_S
        )
        passed = self.stage.check(
            get_reason_code(plain_outcome) == "INSUFFICIENT_FUNDS",
            "as a plain payment, the first one is rejected",
        )
        initial_outcomes = []
        for payer, payee, amount in GRIDLOCK:
            initial_outcomes.append(await self.queue_payment(payer, payee, amount))
            self.stage.print_output(
                f"{payer} pays {payee} {amount:>9,} USD  {describe_state(initial_outcomes[-1])}"
            )
        final_outcomes = await asyncio.gather(
            *map(self.wait_and_record, GRIDLOCK, initial_outcomes)
        )
        heights = {
            outcome.receipt.outcome.height
            if isinstance(outcome, Settled) and outcome.was_queued
            else 0
            for outcome in final_outcomes
        }
        self.facts["gridlock"] = f"netted in block {max(heights)}"
        return passed and self.stage.check(
            len(heights) == 1 and 0 not in heights,
            f"netting settled all four in block {max(heights)}, each with its own receipt",
        )

    async def settle_payments(self) -> bool:
        self.stage.begin_chapter(
            "Settle the day's payments", "The banks send them without planning funds."
        )
        rng = Random(1)
        orders = []
        for _ in range(CYCLES):
            ring = rng.sample(BANKS, len(BANKS))
            base_amount = rng.randrange(30_000, 140_000)
            pairs = zip(ring, (*ring[1:], ring[0]), strict=True)
            orders += [(*pair, base_amount + rng.randrange(5_000)) for pair in pairs]
        rng.shuffle(orders)
        initial_outcomes = await asyncio.gather(*(self.queue_payment(*order) for order in orders))
        final_outcomes = await asyncio.gather(*map(self.wait_and_record, orders, initial_outcomes))
        queued_count = sum(
            isinstance(outcome, Settled) and outcome.was_queued for outcome in final_outcomes
        )
        total_money = OPENING_BALANCE * len(BANKS)
        self.facts["turnover"] = f"{self.settled / total_money:.1f} times the money"
        return self.stage.check(
            all(final_outcomes),
            f"{len(orders)} more payments settled, {queued_count} of them from a queue: "
            f"{self.settled:,.0f} USD in all, with {total_money:,} USD",
        )

    async def close_day(self) -> bool:
        self.stage.begin_chapter(
            "Pass the cut-off and close",
            "The central bank sets today's cut-offs. Customer payments end before interbank ones.",
        )
        if not await self.set_cutoffs():
            return False
        # A close rejects only payments that were queued after its day was set.
        customer_outcome, interbank_outcome, unfunded = await asyncio.gather(
            self.queue_payment(A, B, 500, True),
            self.queue_payment(D, B, 700),
            self.queue_payment(C, A, 900_000),
        )
        interbank_outcome = await self.wait_and_record((D, B, 700), interbank_outcome)
        unfunded_outcome = await self.wait_and_record((C, A, 900_000), unfunded)
        self.facts |= {
            "after the cut-off": get_reason_code(customer_outcome),
            "left at the close": get_reason_code(unfunded_outcome),
        }
        checks = {
            "a customer payment is rejected after the cut-off": get_reason_code(customer_outcome)
            == "AFTER_CUSTOMER_CUTOFF",
            "an interbank payment still settles": bool(interbank_outcome),
            "an unfunded payment is rejected at the close": get_reason_code(unfunded_outcome)
            == "UNSETTLED_AT_CLOSE",
        }
        results = [self.stage.check(passed, text) for text, passed in checks.items()]
        return all(results)

    async def reconcile_statements(self) -> bool:
        self.stage.begin_chapter(
            "Reconcile", f"Compare each bank's statement for {self.date} with the ledger."
        )
        matches = True
        for name in BANKS:
            wallet = self.wallets[name]
            proven_balance = (await wallet.balance(confirmed=True)).amounts["USD"]
            (totals,) = (await wallet.statement(str(self.date), asset="USD")).totals
            self.stage.print_output(
                f"{name}  paid {totals.went_out:>12,}  statement {totals.closing:>10,}  "
                f"ledger {proven_balance:>10,}"
            )
            matches &= totals.closing == proven_balance == self.expected[name]
        self.facts["statements"] = "match" if matches else "differ"
        return self.stage.check(matches, "statements, receipts and proven balances agree")

    # -- helpers --

    async def set_cutoffs(self) -> bool:
        """Publish a business day whose customer cut-off is now."""
        issuer = self.wallets[CENTRAL_BANK]
        now_ms = unix_ms()
        interbank_window_ms = min(max(now_ms - self.open_ms, INTERBANK_MS_MIN), INTERBANK_MS_MAX)
        self.date = datetime.fromtimestamp(now_ms // 1_000, UTC).date()
        cutoffs = now_ms, now_ms + interbank_window_ms
        day = BusinessDay(date_to_number(self.date), self.open_ms, *cutoffs, cutoffs[1] + 1_000)
        calendar = await issuer.plan_calendar("USD", [day])
        return self.stage.check(
            bool(await issuer.set_calendar(calendar, timeout_s=TIMEOUT_S)),
            f"business day {self.date}: the customer cut-off is now, and the interbank cut-off is "
            f"in {interbank_window_ms / 1_000:.0f} seconds",
        )

    async def queue_payment(
        self, payer: str, payee: str, amount: int, for_customer: bool = False
    ) -> Outcome:
        return await self.wallets[payer].queue_payment(
            self.wallets[payee].account,
            str(amount),
            "USD",
            for_customer=for_customer,
            timeout_s=TIMEOUT_S,
        )

    async def wait_and_record(self, order: tuple[str, str, int], outcome: Outcome) -> Outcome:
        """Wait for a payment's final outcome, and book it if it settled."""
        payer, payee, _ = order
        if isinstance(outcome, Interim):
            outcome = await self.wallets[payer].wait_for_outcome(outcome, timeout_s=TIMEOUT_S)
        if isinstance(outcome, Settled) and outcome.amount:
            self.expected[payer] -= outcome.amount
            self.expected[payee] += outcome.amount
            self.settled += outcome.amount
        return outcome


def get_reason_code(outcome: Outcome) -> str:
    return getattr(getattr(outcome, "reason", None), "code", "")


def describe_state(outcome: Outcome) -> str:
    return outcome.state if isinstance(outcome, Interim) else type(outcome).__name__.lower()
