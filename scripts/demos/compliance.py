"""The `compliance` demo: two banks screen their own payments while a validator is killed.

Neither is the first bank in network.json. Each has its own services, list and tokens
(`demos.screening_bank`). Every name is invented.
"""

import argparse
import asyncio
import csv
import json
from collections import Counter
from contextlib import AsyncExitStack
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from itertools import product
from typing import Any, Final

from demos.display import DemoConsole
from demos.network import DemoSetup, load_root_wallet, run_demo
from demos.screening_bank import OFFICER_TOKEN, PASSWORD, ScreeningBank
from localnet.network import BOOKS, BUSY_S, OBSERVER, LocalNetwork, ScriptError, wait_until
from tallystick import Deal, Interim, LocalSigner, Outcome, Rejected, Settled, Wallet
from tallystick.network.wire.ids import AccountId

WAGE: Final = Decimal("25.00")
STAFF: Final = [
    f"{first_name} {stem}{ending}"
    for first_name, stem, ending in product(
        ("Ada", "Bruno", "Clara", "Dario", "Elin", "Femi", "Greta", "Hugo", "Ines", "Jonas"),
        ("Ash", "Birch", "Elm", "Fern", "Hazel", "Moss", "Oak", "Reed"),
        ("brook", "field", "ford", "wick", "worth"),
    )
]
"""400 employees."""
EMPLOYER, BUYER = "Harbour Lane Foods", "Tindale Boatyard"
SHIPPER, SMELTER, SUPPLIER = "Drovenhal Shipping", "Quorvane Metals", "Selvarro Marine Supply"
HOLD_RULE: Final = {
    "asset": "USD",
    "tier": 2,
    "measure": "amount sent",
    "per": "payment",
    "threshold": "500.00",
    "action": "hold",
}


def run(console: DemoConsole, options: argparse.Namespace) -> int:
    """Run the compliance demo. Return 0 if all checks passed."""
    setup = DemoSetup("sanctions screening at two banks", ready_timeout_s=BUSY_S)
    return run_demo(
        console, options, setup, lambda *args: asyncio.run(ComplianceDemo(*args).run_chapters())
    )


class ComplianceDemo:
    """The employer banks at bank-b, and the buyer at bank-c. Their suppliers bank at bank-a."""

    def __init__(self, console: DemoConsole, network: LocalNetwork) -> None:
        self.console, self.network = console, network
        port = int(network.entry(BOOKS)["url"].rpartition(":")[2])
        self.bank_b = ScreeningBank(console, network, "bank-b", port + 10)
        self.bank_c = ScreeningBank(console, network, "bank-c", port + 20)
        self.victim: str = network.document["endpoints"][0]["name"]
        self.key = LocalSigner.generate()
        self.accounts: dict[str, AccountId] = {}
        self.wallets: dict[str, Wallet] = {}
        self.summary: dict[str, Any] = {}

    async def run_chapters(self) -> tuple[bool, dict[str, Any]]:
        """Return whether all checks passed, and the summary."""
        async with AsyncExitStack() as stack:
            await self.set_up(stack)
            passed = (
                await self.pay_listed_parties()
                and await self.pay_wages()
                and await self.list_supplier()
            )
        self.network.start(self.victim)
        self.console.print_table(
            "Summary", [(key, str(text)) for key, text in self.summary.items()]
        )
        roots = self.network.wait_for_same_state([*self.network.members, OBSERVER])
        return passed, self.summary | {"state_roots": roots}

    async def set_up(self, stack: AsyncExitStack) -> None:
        self.console.begin_chapter(
            "Set up two banks", "Each uses only its own key and token. No validator is configured."
        )
        banks = self.bank_b, self.bank_c
        await asyncio.gather(*(asyncio.to_thread(bank.start_books) for bank in banks))
        await self.open_accounts(stack)
        for bank, names, listed in (
            (self.bank_b, (EMPLOYER, SHIPPER, SMELTER, *STAFF), SHIPPER),
            (self.bank_c, (BUYER, SHIPPER, SMELTER, SUPPLIER), SMELTER),
        ):
            directory: dict[bytes, str] = {self.accounts[name]: name for name in names}
            await asyncio.to_thread(bank.set_up, directory, [listed])
        for bank in banks:
            await asyncio.to_thread(bank.wait_until_protected)

    async def open_accounts(self, stack: AsyncExitStack) -> None:
        for name in ("central-bank", "bank-a", "bank-b", "bank-c"):
            self.wallets[name] = await stack.enter_async_context(
                load_root_wallet(self.network, name)
            )
        customers = {"bank-a": (SHIPPER, SMELTER, SUPPLIER, *STAFF)}
        for bank, names in (customers | {"bank-b": (EMPLOYER,), "bank-c": (BUYER,)}).items():
            outcomes = await asyncio.gather(
                *(self.wallets[bank].open_account([self.key.key], tier=2) for _ in names)
            )
            for name, outcome in zip(names, outcomes, strict=True):
                if not isinstance(outcome, Settled) or outcome.opened is None:
                    raise ScriptError(f"the account of {name} was not opened: {outcome}")
                self.accounts[name] = outcome.opened
        for name, bank, amount in (
            (EMPLOYER, "bank-b", "12000.00"),
            (BUYER, "bank-c", "2000.00"),
            (SUPPLIER, "bank-a", "1.00"),
        ):
            account, token = self.accounts[name], self.network.token(bank)
            wallet = Wallet(self.network.folder, self.key, account, token)
            self.wallets[name] = await stack.enter_async_context(wallet)
            await self.wallets["central-bank"].issue(account, amount, "USD")

    async def pay_listed_parties(self) -> bool:
        self.console.begin_chapter(
            "Screen against separate lists", f"bank-b lists {SHIPPER}, and bank-c {SMELTER}."
        )
        results = []
        for payer, payee in product((EMPLOYER, BUYER), (SHIPPER, SMELTER)):
            outcome = await self.wallets[payer].pay(self.accounts[payee], "10.00", "USD")
            results.append(describe_outcome(outcome))
            self.console.print_line(f"{payer} pays {payee}: {results[-1]}")
        self.summary["separate lists"] = ", ".join(results)
        passed = results == ["DECLINED", "settled", "settled", "DECLINED"]
        return self.console.check(passed, "each bank's list stops only that bank's payments")

    async def pay_wages(self) -> bool:
        self.console.begin_chapter(
            "Pay 400 wages while a validator is killed",
            f"Clients send to {self.victim}'s validator first. Every line must be screened.",
        )
        bank, employer = self.bank_b, self.wallets[EMPLOYER]
        rows = (
            f"W{line},{self.accounts[name].hex()},{WAGE},USD\n" for line, name in enumerate(STAFF)
        )
        bank.write_file("wages.csv", "id,creditor,amount,asset\n" + "".join(rows))
        keystore = self.key.to_keystore((bank.folder / "password").read_text(), fast=True)
        bank.write_file("employer.json", json.dumps(keystore))
        signing = "--keystore", "employer.json", *PASSWORD, "--account", employer.account.hex()
        args = "pay", "--file", "wages.csv", *signing, "--token-file", f"tokens/{bank.name}.jwt"
        height = self.network.status(self.victim, BUSY_S)["height"]
        payroll = asyncio.create_task(asyncio.to_thread(bank.run, *args, last=6))
        await asyncio.to_thread(
            wait_until,
            lambda: payroll.done() or self.network.status(self.victim, BUSY_S)["height"] > height,
            "the payroll did not start",
        )
        self.network.kill(self.victim)
        self.console.print_injected_fault(f"{self.victim}'s validator was killed")
        await payroll
        results = (bank.folder / "wages.csv.results.csv").read_text("utf-8-sig").splitlines()
        outcomes = Counter(row["outcome"] for row in csv.DictReader(results))
        balances = [await self.fetch_balance(name) for name in STAFF]
        self.summary["wages paid once"] = paid_count = balances.count(WAGE)
        passed = outcomes == {"settled": len(STAFF)} and paid_count == len(STAFF)
        return self.console.check(passed, f"{paid_count} of {len(STAFF)} employees were paid once")

    async def list_supplier(self) -> bool:
        self.console.begin_chapter(
            "List a party while payments are pending",
            f"Four payments from bank-c to {SUPPLIER} are pending when it is listed.",
        )
        bank, buyer, supplier = self.bank_c, self.wallets[BUYER], self.wallets[SUPPLIER]
        root, opening_balance = self.wallets[bank.name], await self.fetch_balance(SUPPLIER)
        legs = [
            (buyer.account, supplier.account, "200.00", "USD"),
            (supplier.account, buyer.account, "1.00", "USD"),
        ]
        deal = Deal("trade-1", legs, datetime.now(UTC) + timedelta(days=1))
        pending = await self.create_pending_payments(deal)
        await asyncio.to_thread(bank.publish_list, [SMELTER, SUPPLIER])
        await asyncio.to_thread(
            wait_until, lambda: bank.count_paused() >= len(pending), "nothing was paused", BUSY_S
        )
        self.console.print_line("The hit has paused the payments. Everyone tries to complete them:")
        attempts = {
            "the bank releases the held payment": await root.release(pending["held payment"][1]),
            "the supplier captures": await supplier.capture(pending["authorization"][1]),
            "the supplier commits to the deal": await supplier.commit(deal),
            "the central bank issues funds to bank-c": await self.wallets["central-bank"].issue(
                root.account, "5000.00", "USD"
            ),
        }
        for attempt, outcome in attempts.items():
            self.console.print_line(f"  {attempt}: {describe_outcome(outcome)}")
        await asyncio.to_thread(wait_until, lambda: SUPPLIER in bank.list_hits(), "no hit", BUSY_S)
        reason = "--reason", "The registration number matches the entry."
        hit = (await asyncio.to_thread(bank.list_hits))[SUPPLIER]
        await asyncio.to_thread(bank.run, "hits", "confirm", *hit, *reason, *OFFICER_TOKEN)
        ended_count = 0
        for kind, (wallet, payment) in pending.items():
            final = await wallet.wait_for_outcome(payment, timeout_s=BUSY_S)
            self.console.print_line(f"{kind}: {describe_outcome(final)}")
            ended_count += isinstance(final, Rejected)
        received = await self.fetch_balance(SUPPLIER) - opening_balance
        self.summary |= {"pending payments ended": ended_count, "listed party got": str(received)}
        passed = ended_count == len(pending) and not received
        return self.console.check(passed, f"{SUPPLIER} received {received} USD")

    async def create_pending_payments(self, deal: Deal) -> dict[str, tuple[Wallet, Interim]]:
        """Return one pending payment of each kind to the supplier, with its payer's wallet."""
        root, buyer, payee = self.wallets["bank-c"], self.wallets[BUYER], self.accounts[SUPPLIER]
        await root.apply_change({"bank_rule": [HOLD_RULE]})
        payments = {
            "held payment": (buyer, await buyer.pay(payee, "600.00", "USD", allow_hold=True)),
            "authorization": (buyer, await buyer.authorize(payee, "100.00", "USD")),
            "deal": (buyer, await buyer.commit(deal)),
            "queued payment": (root, await root.queue_payment(payee, "5000.00", "USD")),
        }
        pending = {}
        for kind, (wallet, outcome) in payments.items():
            if not isinstance(outcome, Interim):
                raise ScriptError(f"the {kind} is not pending: {outcome}")
            pending[kind] = wallet, outcome
        return pending

    async def fetch_balance(self, name: str) -> Decimal:
        """Return the proven USD balance of a customer of bank-a."""
        balance = await self.wallets["bank-a"].balance(self.accounts[name])
        return Decimal(balance.minor.get("USD", 0)).scaleb(-2)


def describe_outcome(outcome: Outcome) -> str:
    """Return the reason code of a rejection, and otherwise the kind of outcome."""
    return outcome.reason.code if isinstance(outcome, Rejected) else type(outcome).__name__.lower()
