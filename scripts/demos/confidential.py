"""The `confidential` demo: four operators run the validators, and three banks see only their own
payments.

Each bank works in its own directory, with its own tokens and feed books (`demos.screening_bank`).
Every name is invented.
"""

import argparse
import asyncio
import json
import re
from contextlib import AsyncExitStack
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from pathlib import Path
from typing import Any, Final, NamedTuple

from rich.table import Table

from demos.display import DemoConsole
from demos.iso_day import DayGenerator
from demos.network import DemoSetup, load_root_wallet, run_demo
from demos.screening_bank import BICS, ScreeningBank
from localnet.network import BOOKS, BUSY_S, OBSERVER, LocalNetwork, wait_until
from tallystick import Deal, Interim, Settled, Wallet
from tallystick.cli.doctor.confidentiality import diagnose_bank_access
from tallystick.cli.doctor.findings import Verdict
from tallystick.wallet.errors import WalletError

BANKS: Final = "bank-a", "bank-b", "bank-c"
LISTED: Final = "Drovenhal Shipping"
OPENING_BALANCE: Final = "1000.00"


class Payment(NamedTuple):
    """A settled payment. Its amount is unique in the demo."""

    kind: str
    payer: str
    payee: str
    amount: str
    asset: str


ISO_PAYMENT: Final = Payment("ISO 20022", "bank-a", "bank-b", "412.37", "EUR")
DEAL_LEGS: Final = (
    Payment("deal", "bank-b", "bank-c", "640.00", "EUR"),
    Payment("deal", "bank-c", "bank-b", "701.25", "USD"),
)
CYCLE: Final = (
    Payment("netted", "bank-a", "bank-b", "9100.00", "USD"),
    Payment("netted", "bank-b", "bank-c", "9200.00", "USD"),
    Payment("netted", "bank-c", "bank-a", "9300.00", "USD"),
)


def run(console: DemoConsole, options: argparse.Namespace) -> int:
    """Run the confidential demo. Return 0 if all checks passed."""

    def create_network(folder: Path) -> LocalNetwork:
        layout = "--operators", "4", "--participants", str(len(BANKS)), "--latest-level"
        return LocalNetwork.init(folder, keep=options.keep, engine=options.engine, options=layout)

    setup = DemoSetup(
        "each bank sees only its own payments",
        books=True,
        ready_timeout_s=BUSY_S,
        latest_level=False,
        found=create_network,
        validator_owners="four neutral operators",
    )
    return run_demo(
        console, options, setup, lambda *args: asyncio.run(ConfidentialDemo(*args).run_chapters())
    )


class ConfidentialDemo:
    """bank-a screens its payments. It and bank-b have ISO 20022 gateways."""

    def __init__(self, console: DemoConsole, network: LocalNetwork) -> None:
        self.console, self.network = console, network
        port = int(network.entry(BOOKS)["url"].rpartition(":")[2])
        self.banks = {
            name: ScreeningBank(console, network, name, port + 10 * number)
            for number, name in enumerate(BANKS, start=1)
        }
        self.wallets: dict[str, Wallet] = {}
        self.summary: dict[str, Any] = {}

    async def run_chapters(self) -> tuple[bool, dict[str, Any]]:
        """Return whether all checks passed, and the summary."""
        async with AsyncExitStack() as stack:
            passed = (
                await self.start_banks(stack)
                and await self.pay_by_iso()
                and await self.settle_deal()
                and await self.net_cycle()
                and await self.compare_views()
            )
        roots = self.network.wait_for_same_state([*self.network.members, OBSERVER])
        return passed, self.summary | {"state_roots": roots}

    async def start_banks(self, stack: AsyncExitStack) -> bool:
        self.console.begin_chapter(
            "Start each bank's books", "A bank has no validator. Its books follow its own feed."
        )
        shards = await asyncio.gather(
            *(asyncio.to_thread(bank.start_books) for bank in self.banks.values())
        )
        document = self.network.document | {"book_shards": shards}
        (self.network.folder / "network.json").write_text(json.dumps(document, indent=2))
        for name in ("central-bank", *BANKS):
            wallet = load_root_wallet(self.network, name)
            self.wallets[name] = await stack.enter_async_context(wallet)
        for name in BANKS:
            for asset in ("USD", "EUR"):
                account = self.wallets[name].account
                await self.wallets["central-bank"].issue(account, OPENING_BALANCE, asset)
        passed = True
        for name, bank in self.banks.items():
            tokens = list(bank.folder.rglob("*.jwt"))
            for token in tokens:
                for finding in await asyncio.to_thread(
                    diagnose_bank_access, self.network.folder, token
                ):
                    if finding.severity != Verdict.OK:
                        passed = self.console.check(False, f"{finding.subject}: {finding.message}")
            self.console.print_line(f"{name}: tried its {len(tokens)} tokens on every server")
        return self.console.check(passed, "no bank has read:all, or gets state proofs")

    async def pay_by_iso(self) -> bool:
        self.console.begin_chapter(
            "Screen and pay ISO 20022 messages",
            f"bank-a sends two pacs.008 to bank-b. It has listed the second payee, {LISTED}.",
        )
        payer, payee = self.banks["bank-a"], self.banks["bank-b"]
        directory: dict[bytes, str] = {self.wallets[name].account: name for name in BANKS}
        await asyncio.to_thread(payee.import_payees, directory)
        await asyncio.to_thread(payer.set_up, directory, [LISTED])
        descriptors = await asyncio.gather(
            *(asyncio.to_thread(bank.configure_gateway) for bank in (payer, payee))
        )
        await asyncio.gather(
            asyncio.to_thread(payer.start_gateway, descriptors[1]),
            asyncio.to_thread(payee.start_gateway, descriptors[0]),
            asyncio.to_thread(payer.wait_until_protected),
        )
        day = DayGenerator()
        customer = day.customers[BICS[payee.name]][0]
        clear, listed = day.payments(BICS[payer.name], 2)
        orders = (
            replace(clear, payee=customer, amount_minor=int(Decimal(ISO_PAYMENT.amount) * 100)),
            replace(listed, payee=replace(customer, name=LISTED), amount_minor=55_00),
        )
        statuses = []
        for order in orders:
            statuses.append(
                await asyncio.to_thread(send_order, payer, order.uetr, day.file([order]))
            )
            self.console.print_line(f"{order.payer.name} pays {order.payee.name}: {statuses[-1]}")
        self.summary["ISO 20022"] = ", ".join(statuses)
        if statuses != ["ACSC", "RJCT"]:
            return self.console.check(False, f"see {payer.folder / 'iso.log'}")
        await asyncio.to_thread(wait_until, lambda: LISTED in payer.list_hits(), "no hit", BUSY_S)
        received = payee.folder / "messages" / "received"
        await asyncio.to_thread(
            wait_until, lambda: any(received.glob("*.xml")), "bank-b got no message", BUSY_S
        )
        uetrs = [order.uetr for order in orders if order.uetr in read_messages(received)]
        return self.console.check(uetrs == [clear.uetr], "bank-b received only the clear payment")

    async def settle_deal(self) -> bool:
        self.console.begin_chapter("Settle a deal", "bank-b and bank-c exchange EUR for USD.")
        legs = [
            (self.wallets[leg.payer].account, self.wallets[leg.payee].account, *leg[3:])
            for leg in DEAL_LEGS
        ]
        deal = Deal("fx-17", legs, datetime.now(UTC) + timedelta(hours=1))
        commitment = await self.wallets["bank-b"].commit(deal, timeout_s=BUSY_S)
        match = await self.wallets["bank-c"].commit(deal, timeout_s=BUSY_S)
        passed = isinstance(commitment, Interim) and isinstance(match, Settled)
        return self.console.check(passed, "both legs settled together")

    async def net_cycle(self) -> bool:
        self.console.begin_chapter(
            "Net a gridlock",
            "Each bank owes the next more than it has, and sees only its own queue.",
        )
        outcomes = []
        for payment in CYCLE:
            creditor = self.wallets[payment.payee].account
            outcomes.append(await self.wallets[payment.payer].queue_payment(creditor, *payment[3:]))
            self.console.print_line(
                f"{payment.payer} queues {payment.amount} USD for {payment.payee}"
            )
        heights = []
        for payment, outcome in zip(CYCLE, outcomes, strict=True):
            if isinstance(outcome, Interim):
                payer = self.wallets[payment.payer]
                outcome = await payer.wait_for_outcome(outcome, timeout_s=BUSY_S)
            heights += [outcome.receipt.outcome.height] if isinstance(outcome, Settled) else []
        self.summary["netted together"] = count = heights.count(max(heights, default=0))
        return self.console.check(count == len(CYCLE), f"{count} payments settled in one block")

    async def compare_views(self) -> bool:
        self.console.begin_chapter(
            "Compare the views", "Each party asks its own books for every bank's history."
        )
        async with Wallet(self.network.folder, token=self.network.token(OBSERVER)) as regulator:
            viewers = {name: self.wallets[name] for name in BANKS} | {OBSERVER: regulator}
            views = {name: await self.read_view(name, wallet) for name, wallet in viewers.items()}
        table, passed = Table("", *viewers, box=None, padding=(0, 1)), True
        self.summary["views"] = {}
        for payment in (ISO_PAYMENT, *DEAL_LEGS, *CYCLE):
            label = f"{payment.kind}, {payment.payer} to {payment.payee}"
            seen_by = [name for name, view in views.items() if Decimal(payment.amount) in view]
            self.summary["views"][label] = seen_by
            table.add_row(label, *(payment.amount if name in seen_by else "-" for name in viewers))
            passed &= set(seen_by) == {payment.payer, payment.payee, OBSERVER}
        self.console.console.print(table)
        return self.console.check(passed, "only its parties and the regulator see a payment")

    async def read_view(self, viewer: str, wallet: Wallet) -> set[Decimal]:
        """Return the amounts in the banks' histories that `viewer` can read."""
        amounts: set[Decimal] = set()
        height = max(status["height"] for status in self.network.fetch_statuses())
        for name in BANKS:
            account = self.wallets[name].account
            try:
                await wallet.books.catch_up(account, height)
                amounts |= {entry.amount for entry in await wallet.history(account)}
            except WalletError:
                if viewer in (name, OBSERVER):
                    raise
        return amounts


def send_order(bank: ScreeningBank, uetr: str, message: str) -> str:
    """Give a message to a bank's gateway, and return its final status."""
    messages = bank.folder / "messages"
    bank.write_file("order.xml", message)
    (bank.folder / "order.xml").rename(messages / "in" / f"{uetr}.xml")

    def find_statuses() -> list[str]:
        reports = (path.read_text("utf-8") for path in (messages / "out").glob("*.xml"))
        return re.findall("<TxSts>(ACSC|RJCT)<", "".join(text for text in reports if uetr in text))

    wait_until(find_statuses, f"no final status; see {bank.folder / 'iso.log'}", BUSY_S)
    return find_statuses()[0]


def read_messages(folder: Path) -> str:
    return "".join(path.read_text("utf-8") for path in folder.glob("*.xml"))
