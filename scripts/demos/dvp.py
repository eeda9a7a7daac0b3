"""The `dvp` demo: two banks settle a bond against cash while the leader is killed, a deal expires
unmatched, and a bank borrows from the central bank in an intraday repo.

Each party signs with its own key, and learns the terms only from the deal's text.
"""

import argparse
import asyncio
from contextlib import AsyncExitStack
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from typing import Any

from demos.display import DemoConsole
from demos.network import DemoSetup, Terminal, load_root_wallet, run_demo
from localnet.network import BOOKS, LocalNetwork
from tallystick import (
    Deal,
    Expired,
    Interim,
    Outcome,
    Settled,
    Wallet,
    receipt_to_bytes,
)

BOND = "BOND27"
CENTRAL_BANK, SELLER, BUYER = PARTIES = "central-bank", "bank-a", "bank-b"
WINDOW_S = 2
"""The length of an expiry window. It is short so that a deal expires during the demo."""
EXPIRY = timedelta(seconds=10)
TIMEOUT_S = 120.0

NEW_ASSET = {
    "asset": [{"code": BOND, "issuer": CENTRAL_BANK, "supply_cap": "1000000.00"}],
    "limit": [{"asset": BOND, "tier": 3, "one_payment": "100000.00", "in_24_hours": "1000000.00"}],
}

Facts = dict[str, Any]


def run(console: DemoConsole, options: argparse.Namespace) -> int:
    """Run the delivery versus payment demo. Return 0 if all checks passed."""
    setup = DemoSetup("delivery versus payment", books=True, window_s=WINDOW_S, ready_timeout_s=150)
    return run_demo(console, options, setup, run_chapters)


def run_chapters(console: DemoConsole, network: LocalNetwork) -> tuple[bool, Facts]:
    """Run chapters 2 to 5. Return whether all checks passed, and the summary."""
    demo = DvpDemo(console, network)
    passed = asyncio.run(demo.run())
    roots = network.wait_for_same_state(name for name in network.running if name != BOOKS)
    console.print_success(
        f"all {len(roots)} nodes, including the restarted leader, have the same state"
    )
    console.print_table("Outcomes", list(demo.facts.items()))
    return passed, demo.facts | {"state_roots": roots}


@dataclass
class DvpDemo:
    """The steps of the demo, and the wallets that they share."""

    stage: DemoConsole
    network: LocalNetwork
    wallets: dict[str, Wallet] = field(default_factory=dict)
    facts: Facts = field(default_factory=dict)

    async def run(self) -> bool:
        async with AsyncExitStack() as stack:
            for name in PARTIES:
                self.wallets[name] = await stack.enter_async_context(
                    load_root_wallet(self.network, name)
                )
            for step in (self.issue_bond, self.trade, self.expire_deal, self.run_intraday_repo):
                if not await step():
                    return False
        return True

    async def issue_bond(self) -> bool:
        self.stage.begin_chapter(
            "Issue a bond", f"The central bank issues {BOND} to {SELLER}, and cash to {BUYER}."
        )
        issuer = self.wallets[CENTRAL_BANK]
        outcomes = [
            await issuer.apply_change(NEW_ASSET, timeout_s=TIMEOUT_S),
            await issuer.issue(self.wallets[SELLER].account, "1500", BOND, timeout_s=TIMEOUT_S),
            await issuer.issue(self.wallets[BUYER].account, "1000000", "USD", timeout_s=TIMEOUT_S),
        ]
        await self.show_positions()
        return self.stage.check(all(outcomes), "a security is an asset like any other")

    async def trade(self) -> bool:
        self.stage.begin_chapter(
            "Settle a trade while the leader crashes",
            f"{SELLER} sells 1,000 bonds for 998,500.00 USD. Both legs settle, or neither.",
        )
        deal = self.build_deal("trade-42", SELLER, "1000", BUYER, "998500.00")
        seller_outcome = await self.commit(SELLER, deal)
        await self.show_positions()
        pending_deals = await self.wallets[BUYER].pending_deals(awaiting_me=True)
        passed = self.stage.check(len(pending_deals) == 1, f"{BUYER} sees that a deal awaits it")
        legs = [
            (*leg[:2], leg.amount - Decimal("0.01") * (leg.asset == "USD"), leg.asset)
            for leg in deal.legs
        ]
        mistyped_deal = Deal(deal.name, legs, deal.settle_by)
        mismatch_outcome = await self.commit(BUYER, mistyped_deal)
        differences = (await self.wallets[BUYER].deal_status(mistyped_deal)).differences
        self.stage.print_output("\n".join(differences))
        passed &= self.stage.check(
            not mismatch_outcome and len(differences) == 1,
            "terms that differ by a cent do not match",
        )
        buyer_outcome = await self.commit_during_crash(BUYER, deal)
        if not (isinstance(seller_outcome, Interim) and isinstance(buyer_outcome, Settled)):
            return self.stage.check(False, "the trade did not settle")
        delivery = await self.wallets[SELLER].wait_for_outcome(seller_outcome, timeout_s=TIMEOUT_S)
        self.facts["trade"] = f"settled in block {buyer_outcome.height}"
        passed &= self.stage.check(
            bool(delivery) and delivery.height == buyer_outcome.height,
            f"both legs settled in block {buyer_outcome.height}",
        )
        repeat_outcome = await self.commit(BUYER, deal)
        positions = await self.show_positions()
        expected = {
            SELLER: (Decimal(998_500), Decimal(500)),
            BUYER: (Decimal(1_500), Decimal(1_000)),
        }
        passed &= self.stage.check(
            repeat_outcome == buyer_outcome and positions == expected,
            "a repeated commitment moves nothing",
        )
        path = self.network.folder / "trade-42.receipt.json"
        path.write_bytes(receipt_to_bytes(buyer_outcome.receipt))
        return (
            Terminal(self.stage, self.network.folder).check_offline_verification(
                path, "the receipt"
            )
            and passed
        )

    async def expire_deal(self) -> bool:
        self.stage.begin_chapter(
            "Let a deal expire unmatched", f"{SELLER} commits 500 bonds. {BUYER} never commits."
        )
        positions_before = await self.fetch_positions()
        commitment = await self.commit(
            SELLER, self.build_deal("trade-43", SELLER, "500", BUYER, "1000.00", EXPIRY)
        )
        if not isinstance(commitment, Interim):
            return self.stage.check(False, "the bonds were not reserved")
        await self.show_positions()
        outcome = await self.wallets[SELLER].wait_for_outcome(commitment, timeout_s=TIMEOUT_S)
        self.facts["unmatched deal"] = type(outcome).__name__.lower()
        return self.stage.check(
            isinstance(outcome, Expired) and await self.show_positions() == positions_before,
            "the deal expired, and the bonds are available again",
        )

    async def run_intraday_repo(self) -> bool:
        self.stage.begin_chapter(
            "Borrow from the central bank for the day",
            f"{BUYER} delivers 500 bonds for 490,000.00 USD, and buys them back later. The central "
            "bank issues that cash, and redeems it afterwards.",
        )
        lender, cash = self.wallets[CENTRAL_BANK], "490000.00"
        positions_before = await self.fetch_positions()
        outcomes = [await lender.issue(lender.account, cash, "USD", timeout_s=TIMEOUT_S)]
        opening = self.build_deal("repo-7/open", BUYER, "500", CENTRAL_BANK, cash)
        await self.commit(BUYER, opening)
        outcomes.append(await self.commit(CENTRAL_BANK, opening))
        borrowed = (await self.show_positions())[BUYER] == (Decimal(491_500), Decimal(500))
        closing = self.build_deal("repo-7/close", CENTRAL_BANK, "500", BUYER, cash)
        await self.commit(CENTRAL_BANK, closing)
        outcomes.append(await self.commit(BUYER, closing))
        outcomes.append(await lender.redeem(cash, "USD", id="repo-7", timeout_s=TIMEOUT_S))
        repaid = all(outcomes) and await self.show_positions() == positions_before
        self.facts["intraday repo"] = "repaid" if repaid else "not repaid"
        return self.stage.check(
            borrowed and repaid, "the loan was covered by bonds throughout, and is repaid"
        )

    # -- helpers --

    def build_deal(
        self,
        name: str,
        seller: str,
        bonds: str,
        buyer: str,
        price: str,
        lifetime: timedelta = timedelta(hours=8),
    ) -> Deal:
        seller_account, buyer_account = self.wallets[seller].account, self.wallets[buyer].account
        legs = [
            (seller_account, buyer_account, bonds, BOND),
            (buyer_account, seller_account, price, "USD"),
        ]
        return Deal(name, legs, datetime.now(UTC) + lifetime)

    async def commit(self, party: str, deal: Deal) -> Outcome:
        outcome = await self.wallets[party].commit(str(deal), timeout_s=TIMEOUT_S)
        result = "settled" if outcome else getattr(getattr(outcome, "reason", None), "code", "")
        self.stage.print_line(f"{party} commits {deal.name}: {result}")
        return outcome

    async def commit_during_crash(self, party: str, deal: Deal) -> Outcome:
        """Kill the leader, commit before a new one is elected, and restart the old leader."""
        leader = self.network.find_leader()
        self.network.kill(leader)
        self.stage.print_injected_fault(f"killed the leader, {leader}, with SIGKILL")
        outcome = await self.commit(party, deal)
        self.network.start(leader)
        await asyncio.to_thread(self.network.wait_ready, leader)
        return outcome

    async def fetch_positions(self, show: bool = False) -> dict[str, tuple[Decimal, Decimal]]:
        """Return the available cash and bonds of both banks."""
        positions = {}
        for name in (SELLER, BUYER):
            wallet = self.wallets[name]
            await wallet.learn_assets()
            balance = await wallet.balance(confirmed=True)
            positions[name] = cash, bonds = balance.available["USD"], balance.available[BOND]
            if show:
                reserved = ", ".join(
                    f"{amount:,} {code} reserved" for code, amount in balance.reserved.items()
                )
                self.stage.print_output(f"{name} {cash:>13,} USD {bonds:>9,} {BOND}  {reserved}")
        return positions

    async def show_positions(self) -> dict[str, tuple[Decimal, Decimal]]:
        return await self.fetch_positions(show=True)
