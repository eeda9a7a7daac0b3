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
from demos.network import DemoSetup, root_wallet, run_demo
from localnet.network import BOOKS, LocalNetwork
from tallystick import BusinessDay, Interim, Outcome, Settled, Wallet
from tallystick.common.clock import unix_ms
from tallystick.network.wire.transactions.queues import date_number

CENTRAL_BANK = "central-bank"
BANKS = A, B, C, D = "bank-a", "bank-b", "bank-c", "bank-d"
OPENING = 100_000
GRIDLOCK = ((A, B, 250_000), (B, C, 260_000), (C, D, 270_000), (D, A, 240_000))
CYCLES = 8
INTERBANK_MS_MIN, INTERBANK_MS_MAX = 10_000, 90_000
"""The limits on the time between the two cut-offs. Within them, it is as long as the day's payments
took, so that it grows on a slow machine.
"""
TIMEOUT_S = 120.0

Facts = dict[str, Any]


def play(stage: DemoConsole, options: argparse.Namespace) -> int:
    """Run the settlement day demo. Return 0 if all checks passed."""
    setting = DemoSetup("a business day with queues and netting", books=True, ready_s=150)
    return run_demo(stage, options, setting, tell)


def tell(stage: DemoConsole, network: LocalNetwork) -> tuple[bool, Facts]:
    """Run chapters 2 to 6. Return whether all checks passed, and the summary."""
    story = SettlementDay(stage, network)
    passed = asyncio.run(story.run())
    roots = network.wait_same_state(name for name in network.running if name != BOOKS)
    stage.good(f"all {len(roots)} nodes have the same state")
    stage.table("The day", list(story.facts.items()))
    return passed, story.facts | {"state_roots": roots}


@dataclass
class SettlementDay:
    """The steps of the demo, and the state that they share."""

    stage: DemoConsole
    network: LocalNetwork
    wallets: dict[str, Wallet] = field(default_factory=dict)
    facts: Facts = field(default_factory=dict)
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
                    root_wallet(self.network, name)
                )
            for step in (self.open, self.gridlock, self.trade, self.close, self.reconcile):
                if not await step():
                    return False
        return True

    async def open(self) -> bool:
        self.stage.chapter("Fund the banks", f"Each bank starts the day with {OPENING:,} USD.")
        issuer = self.wallets[CENTRAL_BANK]
        accounts = [self.wallets[name].account for name in BANKS]
        issued = await asyncio.gather(
            *(issuer.issue(it, str(OPENING), "USD", timeout_s=TIMEOUT_S) for it in accounts)
        )
        self.expected = dict.fromkeys(BANKS, Decimal(OPENING))
        return self.stage.check(all(issued), f"{OPENING * len(BANKS):,} USD is issued")

    async def gridlock(self) -> bool:
        self.stage.chapter(
            "Resolve a gridlock", "Each bank owes the next one more than twice its balance."
        )
        alone = await self.wallets[A].pay(
            self.wallets[B].account, str(GRIDLOCK[0][2]), "USD", timeout_s=TIMEOUT_S
        )
        passed = self.stage.check(
            code_of(alone) == "INSUFFICIENT_FUNDS", "as a plain payment, the first one is rejected"
        )
        sent = []
        for payer, payee, amount in GRIDLOCK:
            sent.append(await self.send(payer, payee, amount))
            self.stage.quote(f"{payer} pays {payee} {amount:>9,} USD  {state_of(sent[-1])}")
        ended = await asyncio.gather(*map(self.finish, GRIDLOCK, sent))
        heights = {
            each.receipt.outcome.height if isinstance(each, Settled) and each.was_queued else 0
            for each in ended
        }
        self.facts["gridlock"] = f"netted in block {max(heights)}"
        return passed and self.stage.check(
            len(heights) == 1 and 0 not in heights,
            f"netting settled all four in block {max(heights)}, each with its own receipt",
        )

    async def trade(self) -> bool:
        self.stage.chapter(
            "Settle the day's payments", "The banks send them without planning funds."
        )
        random, orders = Random(1), []
        for _ in range(CYCLES):
            ring, size = random.sample(BANKS, len(BANKS)), random.randrange(30_000, 140_000)
            pairs = zip(ring, (*ring[1:], ring[0]), strict=True)
            orders += [(*pair, size + random.randrange(5_000)) for pair in pairs]
        random.shuffle(orders)
        sent = await asyncio.gather(*(self.send(*each) for each in orders))
        ended = await asyncio.gather(*map(self.finish, orders, sent))
        waited = sum(isinstance(each, Settled) and each.was_queued for each in ended)
        money = OPENING * len(BANKS)
        self.facts["turnover"] = f"{self.settled / money:.1f} times the money"
        return self.stage.check(
            all(ended),
            f"{len(orders)} more payments settled, {waited} of them from a queue: "
            f"{self.settled:,.0f} USD in all, with {money:,} USD",
        )

    async def close(self) -> bool:
        self.stage.chapter(
            "Pass the cut-off and close",
            "The central bank sets today's cut-offs. Customer payments end before interbank ones.",
        )
        if not await self.set_cutoffs():
            return False
        # A close rejects only payments that were queued after its day was set.
        late, own, unfunded = await asyncio.gather(
            self.send(A, B, 500, True), self.send(D, B, 700), self.send(C, A, 900_000)
        )
        own = await self.finish((D, B, 700), own)
        left = await self.finish((C, A, 900_000), unfunded)
        self.facts |= {"after the cut-off": code_of(late), "left at the close": code_of(left)}
        checks = {
            "a customer payment is rejected after the cut-off": code_of(late)
            == "AFTER_CUSTOMER_CUTOFF",
            "an interbank payment still settles": bool(own),
            "an unfunded payment is rejected at the close": code_of(left) == "UNSETTLED_AT_CLOSE",
        }
        results = [self.stage.check(holds, text) for text, holds in checks.items()]
        return all(results)

    async def reconcile(self) -> bool:
        self.stage.chapter(
            "Reconcile", f"Compare each bank's statement for {self.date} with the ledger."
        )
        matches = True
        for name in BANKS:
            wallet = self.wallets[name]
            proven = (await wallet.balance(confirmed=True)).amounts["USD"]
            (totals,) = (await wallet.statement(str(self.date), asset="USD")).totals
            self.stage.quote(
                f"{name}  paid {totals.went_out:>12,}  statement {totals.closing:>10,}  "
                f"ledger {proven:>10,}"
            )
            matches &= totals.closing == proven == self.expected[name]
        self.facts["statements"] = "match" if matches else "differ"
        return self.stage.check(matches, "statements, receipts and proven balances agree")

    # -- helpers --

    async def set_cutoffs(self) -> bool:
        """Publish a business day whose customer cut-off is now."""
        issuer, now_ms = self.wallets[CENTRAL_BANK], unix_ms()
        left_ms = min(max(now_ms - self.open_ms, INTERBANK_MS_MIN), INTERBANK_MS_MAX)
        self.date = datetime.fromtimestamp(now_ms // 1_000, UTC).date()
        cutoffs = now_ms, now_ms + left_ms
        day = BusinessDay(date_number(self.date), self.open_ms, *cutoffs, cutoffs[1] + 1_000)
        planned = await issuer.plan_calendar("USD", [day])
        return self.stage.check(
            bool(await issuer.set_calendar(planned, timeout_s=TIMEOUT_S)),
            f"business day {self.date}: the customer cut-off is now, and the interbank cut-off is "
            f"in {left_ms / 1_000:.0f} seconds",
        )

    async def send(
        self, payer: str, payee: str, amount: int, for_customer: bool = False
    ) -> Outcome:
        return await self.wallets[payer].queue_payment(
            self.wallets[payee].account,
            str(amount),
            "USD",
            for_customer=for_customer,
            timeout_s=TIMEOUT_S,
        )

    async def finish(self, order: tuple[str, str, int], outcome: Outcome) -> Outcome:
        """Wait for a payment's final outcome, and book it if it settled."""
        payer, payee, _ = order
        if isinstance(outcome, Interim):
            outcome = await self.wallets[payer].wait_for_outcome(outcome, timeout_s=TIMEOUT_S)
        if isinstance(outcome, Settled) and outcome.amount:
            self.expected[payer] -= outcome.amount
            self.expected[payee] += outcome.amount
            self.settled += outcome.amount
        return outcome


def code_of(outcome: Outcome) -> str:
    return getattr(getattr(outcome, "reason", None), "code", "")


def state_of(outcome: Outcome) -> str:
    return outcome.state if isinstance(outcome, Interim) else type(outcome).__name__.lower()
