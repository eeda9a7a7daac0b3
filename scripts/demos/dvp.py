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
from demos.network import DemoSetup, Terminal, root_wallet, run_demo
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


def play(stage: DemoConsole, options: argparse.Namespace) -> int:
    """Run the delivery versus payment demo. Return 0 if all checks passed."""
    setting = DemoSetup("delivery versus payment", books=True, window_s=WINDOW_S, ready_s=150)
    return run_demo(stage, options, setting, tell)


def tell(stage: DemoConsole, network: LocalNetwork) -> tuple[bool, Facts]:
    """Run chapters 2 to 5. Return whether all checks passed, and the summary."""
    story = DvpDemo(stage, network)
    passed = asyncio.run(story.run())
    roots = network.wait_same_state(name for name in network.running if name != BOOKS)
    stage.good(f"all {len(roots)} nodes, including the restarted leader, have the same state")
    stage.table("Outcomes", list(story.facts.items()))
    return passed, story.facts | {"state_roots": roots}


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
                    root_wallet(self.network, name)
                )
            for step in (self.issue, self.trade, self.expire, self.repo):
                if not await step():
                    return False
        return True

    async def issue(self) -> bool:
        self.stage.chapter(
            "Issue a bond", f"The central bank issues {BOND} to {SELLER}, and cash to {BUYER}."
        )
        issuer = self.wallets[CENTRAL_BANK]
        outcomes = [
            await issuer.change(NEW_ASSET, timeout_s=TIMEOUT_S),
            await issuer.issue(self.wallets[SELLER].account, "1500", BOND, timeout_s=TIMEOUT_S),
            await issuer.issue(self.wallets[BUYER].account, "1000000", "USD", timeout_s=TIMEOUT_S),
        ]
        await self.show_positions()
        return self.stage.check(all(outcomes), "a security is an asset like any other")

    async def trade(self) -> bool:
        self.stage.chapter(
            "Settle a trade while the leader crashes",
            f"{SELLER} sells 1,000 bonds for 998,500.00 USD. Both legs settle, or neither.",
        )
        deal = self.deal("trade-42", SELLER, "1000", BUYER, "998500.00")
        first = await self.commit(SELLER, deal)
        await self.show_positions()
        awaiting = await self.wallets[BUYER].pending_deals(awaiting_me=True)
        passed = self.stage.check(len(awaiting) == 1, f"{BUYER} sees that a deal awaits it")
        legs = [
            (*leg[:2], leg.amount - Decimal("0.01") * (leg.asset == "USD"), leg.asset)
            for leg in deal.legs
        ]
        mistyped = Deal(deal.name, legs, deal.settle_by)
        refused = await self.commit(BUYER, mistyped)
        differences = (await self.wallets[BUYER].deal_status(mistyped)).differences
        self.stage.quote("\n".join(differences))
        passed &= self.stage.check(
            not refused and len(differences) == 1, "terms that differ by a cent do not match"
        )
        second = await self.commit_during_crash(BUYER, deal)
        if not (isinstance(first, Interim) and isinstance(second, Settled)):
            return self.stage.check(False, "the trade did not settle")
        delivered = await self.wallets[SELLER].wait_for_outcome(first, timeout_s=TIMEOUT_S)
        self.facts["trade"] = f"settled in block {second.height}"
        passed &= self.stage.check(
            bool(delivered) and delivered.height == second.height,
            f"both legs settled in block {second.height}",
        )
        repeated = await self.commit(BUYER, deal)
        positions = await self.show_positions()
        expected = {
            SELLER: (Decimal(998_500), Decimal(500)),
            BUYER: (Decimal(1_500), Decimal(1_000)),
        }
        passed &= self.stage.check(
            repeated == second and positions == expected, "a repeated commitment moves nothing"
        )
        path = self.network.folder / "trade-42.receipt.json"
        path.write_bytes(receipt_to_bytes(second.receipt))
        return Terminal(self.stage, self.network.folder).verify(path, "the receipt") and passed

    async def expire(self) -> bool:
        self.stage.chapter(
            "Let a deal expire unmatched", f"{SELLER} commits 500 bonds. {BUYER} never commits."
        )
        before = await self.positions()
        side = await self.commit(
            SELLER, self.deal("trade-43", SELLER, "500", BUYER, "1000.00", EXPIRY)
        )
        if not isinstance(side, Interim):
            return self.stage.check(False, "the bonds were not reserved")
        await self.show_positions()
        ended = await self.wallets[SELLER].wait_for_outcome(side, timeout_s=TIMEOUT_S)
        self.facts["unmatched deal"] = type(ended).__name__.lower()
        return self.stage.check(
            isinstance(ended, Expired) and await self.show_positions() == before,
            "the deal expired, and the bonds are available again",
        )

    async def repo(self) -> bool:
        self.stage.chapter(
            "Borrow from the central bank for the day",
            f"{BUYER} delivers 500 bonds for 490,000.00 USD, and buys them back later. The central "
            "bank issues that cash, and redeems it afterwards.",
        )
        lender, cash = self.wallets[CENTRAL_BANK], "490000.00"
        before = await self.positions()
        outcomes = [await lender.issue(lender.account, cash, "USD", timeout_s=TIMEOUT_S)]
        opening = self.deal("repo-7/open", BUYER, "500", CENTRAL_BANK, cash)
        await self.commit(BUYER, opening)
        outcomes.append(await self.commit(CENTRAL_BANK, opening))
        borrowed = (await self.show_positions())[BUYER] == (Decimal(491_500), Decimal(500))
        closing = self.deal("repo-7/close", CENTRAL_BANK, "500", BUYER, cash)
        await self.commit(CENTRAL_BANK, closing)
        outcomes.append(await self.commit(BUYER, closing))
        outcomes.append(await lender.redeem(cash, "USD", id="repo-7", timeout_s=TIMEOUT_S))
        repaid = all(outcomes) and await self.show_positions() == before
        self.facts["intraday repo"] = "repaid" if repaid else "not repaid"
        return self.stage.check(
            borrowed and repaid, "the loan was covered by bonds throughout, and is repaid"
        )

    # -- helpers --

    def deal(
        self,
        name: str,
        seller: str,
        bonds: str,
        buyer: str,
        price: str,
        lasts: timedelta = timedelta(hours=8),
    ) -> Deal:
        one, other = self.wallets[seller].account, self.wallets[buyer].account
        legs = [(one, other, bonds, BOND), (other, one, price, "USD")]
        return Deal(name, legs, datetime.now(UTC) + lasts)

    async def commit(self, party: str, deal: Deal) -> Outcome:
        outcome = await self.wallets[party].commit(str(deal), timeout_s=TIMEOUT_S)
        result = "settled" if outcome else getattr(getattr(outcome, "reason", None), "code", "")
        self.stage.tell(f"{party} commits {deal.name}: {result}")
        return outcome

    async def commit_during_crash(self, party: str, deal: Deal) -> Outcome:
        """Kill the leader, commit before a new one is elected, and restart the old leader."""
        leader = self.network.leader()
        self.network.kill(leader)
        self.stage.fault(f"killed the leader, {leader}, with SIGKILL")
        outcome = await self.commit(party, deal)
        self.network.start(leader)
        await asyncio.to_thread(self.network.wait_ready, leader)
        return outcome

    async def positions(self, show: bool = False) -> dict[str, tuple[Decimal, Decimal]]:
        """Return the available cash and bonds of both banks."""
        found = {}
        for name in (SELLER, BUYER):
            wallet = self.wallets[name]
            await wallet.learn_assets()
            balance = await wallet.balance(confirmed=True)
            found[name] = cash, bonds = balance.available["USD"], balance.available[BOND]
            if show:
                reserved = ", ".join(
                    f"{n:,} {code} reserved" for code, n in balance.reserved.items()
                )
                self.stage.quote(f"{name} {cash:>13,} USD {bonds:>9,} {BOND}  {reserved}")
        return found

    async def show_positions(self) -> dict[str, tuple[Decimal, Decimal]]:
        return await self.positions(show=True)
