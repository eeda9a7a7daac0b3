"""The `iso` demo: a day of ISO 20022 messages between banks on a confidential network.

Four neutral operators run the validators. Each bank works in its own directory, with its own tokens
and feed books (`demos.bank`). One gateway is killed partway through. The demo then checks that
every payment settled exactly once, that third-party libraries can parse every message, that the
reports match the ledger, and that no bank sees the payments of others. Finally, it erases one
customer's personal data. Every name is invented.
"""

import asyncio
import json
import shutil
import sqlite3
from collections import Counter
from contextlib import closing
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from functools import partial
from pathlib import Path
from textwrap import fill
from typing import Final

from lxml import etree
from rich.table import Table

from demos.bank import DemoBank
from demos.iso_cross_check import MessageValidator
from demos.iso_day import BICS, DayGenerator
from demos.network import Demo, format_money, map_concurrently, require_settled, wait_until_final
from demos.terminal import FAILURE
from localnet.bulk_client import load_root_wallet
from localnet.hub_messages import format_amount
from localnet.network import OBSERVER, LocalNetwork
from localnet.payment_hub import read_signed_amount
from tallystick import Deal, Wallet
from tallystick.deploy.doctor.confidentiality import diagnose_bank_access
from tallystick.deploy.doctor.findings import Verdict
from tallystick.services.iso.store.stored_messages import decrypt_messages
from tallystick.services.personal_data.vault import open_vault
from tallystick.services.runtime.books_config import load_config
from tallystick.wallet.errors import WalletError

BANKS: Final = ("bank-a", "bank-b", "bank-c")
LISTED: Final = "Drovenhal Shipping"
LIQUIDITY_MINOR: Final = 500_000_00
BOOKS_CONFIG: Final = "--config books/books.toml"
ISO_PAYMENT: Final = ("bank-a", "bank-b", "412.37", "EUR")
DEAL_LEGS: Final = (("bank-b", "bank-c", "640.00", "EUR"), ("bank-c", "bank-b", "701.25", "USD"))
CYCLE: Final = (
    ("bank-a", "bank-b", "9100.00", "USD"),
    ("bank-b", "bank-c", "9200.00", "USD"),
    ("bank-c", "bank-a", "9300.00", "USD"),
)
"""Like the payments above: the payer, the payee, an amount that is unique, and the asset."""


class IsoDemo(Demo):
    """bank-a and bank-b have gateways, and bank-a screens its payments."""

    headline = "payment teams exchange ISO 20022 messages on a confidential network"

    def create_network(self) -> LocalNetwork:
        layout = "--operators", "4", "--participants", str(len(BANKS)), "--latest-level"
        return LocalNetwork.init(self.folder, engine=self.options.engine, options=layout)

    def upgrade_new_network(self) -> None:
        """Do nothing, because the network is created at the latest level."""

    def run_chapters(self) -> None:
        self.day = DayGenerator(bics=BICS[:2])
        self.start_books()
        self.start_gateways()
        self.send_payments()
        self.screen_payments()
        self.validate_messages()
        self.reconcile_balances()
        self.settle_treasury_payments()
        self.compare_views()
        self.erase_customer()

    def start_books(self) -> None:
        self.console.begin_chapter(
            "Start each bank's books service",
            "Neutral operators run the validators. A bank's books follow its own feed.",
        )
        banks = [DemoBank(self.console, self.network, name) for name in BANKS]
        self.hubs = self.payer, self.payee = banks[0], banks[1]
        shards = map_concurrently(DemoBank.start_books, banks)
        document = self.network.document | {"book_shards": shards}
        (self.folder / "network.json").write_text(json.dumps(document, indent=2))
        for name in BANKS:
            self.issue(self.get_wallet(name).account, format_amount(LIQUIDITY_MINOR), "EUR")
            self.issue(self.get_wallet(name).account, "1000.00")

    def start_gateways(self) -> None:
        self.console.begin_chapter(
            "Start two gateways",
            "A bank's payment hub writes ISO 20022 files to one directory and reads the responses "
            f"from another. bank-a also screens its payments, and lists {LISTED}.",
        )
        directory = {name: self.network.root_accounts[name] for name in BANKS}
        map_concurrently(lambda bank: bank.import_payees(directory), self.hubs)
        self.payer.start_screening([LISTED])
        map_concurrently(DemoBank.configure_gateway, self.hubs)
        map_concurrently(lambda pair: pair[0].start_gateway(pair[1]), (self.hubs, self.hubs[::-1]))
        self.payer.wait_until_protected()
        for bank in self.hubs:
            self.console.print_line(f"{bank.name} {bank.bic} [dim]{bank.folder / 'messages'}[/]")

    def send_payments(self) -> None:
        count, day, victim = 10 if self.options.quick else 80, self.day, self.payee
        self.console.begin_chapter(
            "Send payments and crash a gateway",
            f"Each bank submits {count} customer payments as pacs.008 messages, in two files. One "
            "extra file contains an invalid IBAN.",
        )
        orders = {bank.name: day.payments(bank.bic, count) for bank in self.hubs}
        self.orders = [order for bank_orders in orders.values() for order in bank_orders]
        invalid_orders = day.payments(self.payer.bic, 5)
        iban = invalid_orders[3].payee.iban
        invalid_file = day.file(invalid_orders).replace(iban, f"{iban[:-1]}{9 - int(iban[-1])}")
        self.payer.submit_file("wrong.xml", invalid_file)
        first_file = victim.folder / "messages/in/customers-0.xml"
        for half in (0, 1):
            victim.collect_until(lambda: not first_file.exists(), "its gateway to read a file")
            for bank in self.hubs:
                bank.submit_file(f"customers-{half}.xml", day.file(orders[bank.name][half::2]))
        self.network.kill(f"{victim.name} iso")
        pending_count = self.summary["open at the kill"] = count - len(victim.statuses)
        self.console.print_injected_fault(
            f"{victim.name}'s gateway was killed with {pending_count} payments pending"
        )
        victim.launch("iso", "iso.toml")
        map_concurrently(
            lambda bank: bank.collect_until(lambda: len(bank.statuses) >= count, "final statuses"),
            self.hubs,
        )
        statuses = Counter(status for bank in self.hubs for status in bank.statuses.values())
        self.summary |= {"payments": statuses.total(), "settled": statuses["ACSC"]}
        claim = f"all {2 * count} payments settled, each with one final status"
        self.expect(statuses, {"ACSC": 2 * count}, claim)
        rejections = [message for message in self.payer.messages["out"] if b"admi.002" in message]
        self.expect(len(rejections), 1, "the invalid file paid nothing, and has one response")
        self.console.print_output(
            fill(etree.fromstring(rejections[0]).findtext(".//{*}RsnDesc"), 76)
        )

    def screen_payments(self) -> None:
        self.console.begin_chapter("Screen two payments", f"The second payee is {LISTED}.")
        clear, listed = self.day.payments(self.payer.bic, 2)
        clear = replace(clear, amount_minor=int(Decimal(ISO_PAYMENT[2]) * 100))
        listed = replace(listed, payee=replace(listed.payee, name=LISTED))
        statuses = ", ".join(map(self.payer.submit_order, (clear, listed)))
        self.expect(statuses, "ACSC, RJCT", "only the first one settles", "ISO 20022")
        self.payer.wait_for_hit(LISTED)
        self.orders.append(clear)
        map_concurrently(self.collect_notifications, self.hubs)
        received = b"".join(self.payee.messages["received"]).decode()
        uetrs = [order.uetr for order in (clear, listed) if order.uetr in received]
        self.expect(uetrs, [clear.uetr], "bank-b received only that payment's message")

    def collect_notifications(self, bank: DemoBank) -> None:
        """Wait for each incoming payment's message, and for a camt.054 for each entry."""
        incoming_count = sum(order.payee.bic == bank.bic for order in self.orders)
        received, booked = bank.messages["received"], bank.messages["booked"]
        bank.collect_until(lambda: len(received) == incoming_count, "one message per payment")
        bank.collect_until(
            lambda: sum(b"<UETR>" in message for message in booked) == len(self.orders),
            "one booking notification per payment",
        )

    def validate_messages(self) -> None:
        validator = MessageValidator()
        self.console.begin_chapter(
            "Validate the messages with a third-party library",
            "Every response, incoming payment and booking notification is checked with "
            f"{validator.name}.",
        )
        folders = [folder for bank in self.hubs for folder in bank.messages.values()]
        messages = [message for folder in folders for message in folder]
        errors = [error for message in messages for error in validator.find_errors(message)]
        self.summary["messages read back"] = len(messages)
        self.expect(errors[:5], [], f"{len(messages)} messages conform to their schemas")

    def reconcile_balances(self) -> None:
        self.console.begin_chapter(
            "Reconcile the balances",
            "The payment orders, the balance that the nodes prove, and the balances and entries "
            "of the bank's intraday report (camt.052) must agree.",
        )
        for bank in self.hubs:
            balance_minor = LIQUIDITY_MINOR + sum(
                order.amount_minor * (1 if order.payee.bic == bank.bic else -1)
                for order in self.orders
            )
            wallet = self.get_wallet(bank.name)
            reported = read_closing_balances(bank, wallet.account.hex())
            self.expect(
                [wallet.balance(confirmed=True).minor["EUR"], *reported],
                [balance_minor] * 3,
                f"{bank.name} has {format_money(balance_minor)} EUR",
            )

    def settle_treasury_payments(self) -> None:
        self.console.begin_chapter(
            "Settle the banks' own payments",
            "bank-b and bank-c exchange EUR for USD. Then each bank owes the next more dollars "
            "than it has, and sees only its own queue.",
        )
        wallets = {name: self.get_wallet(name) for name in BANKS}
        legs = [(wallets[leg[0]].account, wallets[leg[1]].account, *leg[2:]) for leg in DEAL_LEGS]
        deal = Deal("fx-17", legs, datetime.now(UTC) + timedelta(hours=1))
        sides = [bool(wallets[name].commit(deal)) for name in ("bank-b", "bank-c")]
        self.expect(sides, [False, True], "both legs of the deal settled together")
        queued = [
            (wallets[payer], wallets[payer].queue_payment(wallets[payee].account, amount, asset))
            for payer, payee, amount, asset in CYCLE
        ]
        outcomes = [require_settled(wait_until_final(*entry)) for entry in queued]
        heights = [outcome.receipt.outcome.height for outcome in outcomes]
        claim = "netting settled the three payments in one block"
        self.expect(heights.count(heights[0]), len(CYCLE), claim, "netted together")

    def compare_views(self) -> None:
        self.console.begin_chapter(
            "Compare the views", "Each party asks its own books for every bank's history."
        )
        views = {viewer: asyncio.run(self.read_view(viewer)) for viewer in (*BANKS, OBSERVER)}
        table, actual, expected = Table("", *views, box=None, padding=(0, 1)), {}, {}
        for kind, payments in ("ISO 20022", [ISO_PAYMENT]), ("deal", DEAL_LEGS), ("netted", CYCLE):
            for payer, payee, amount, _ in payments:
                label = f"{kind}, {payer} to {payee}"
                actual[label] = [name for name, view in views.items() if Decimal(amount) in view]
                expected[label] = sorted([payer, payee, OBSERVER])
                table.add_row(label, *(amount if name in actual[label] else "-" for name in views))
        self.console.console.print(table)
        self.expect(actual, expected, "only its parties and the regulator see a payment", "views")
        tokens = list((self.folder / "banks").rglob("*.jwt"))
        findings = [
            finding for token in tokens for finding in diagnose_bank_access(self.folder, token)
        ]
        errors = [finding.message for finding in findings if finding.severity != Verdict.OK]
        self.expect(
            errors, [], f"none of the banks' {len(tokens)} tokens reads more, on any server"
        )

    async def read_view(self, viewer: str) -> set[Decimal]:
        """Return the amounts in the banks' histories that `viewer` can read."""
        amounts: set[Decimal] = set()
        height = max(status["height"] for status in self.network.fetch_statuses())
        regulator = partial(Wallet, self.folder, token=self.network.token(OBSERVER))
        async with (
            regulator() if viewer == OBSERVER else load_root_wallet(self.network, viewer) as wallet
        ):
            for name in BANKS:
                account = self.get_wallet(name).account
                try:
                    await wallet.books.catch_up(account, height)
                    amounts |= {entry.amount for entry in await wallet.history(account)}
                except WalletError:
                    if viewer in (name, OBSERVER):
                        raise
        return amounts

    def erase_customer(self) -> None:
        bank = self.payee
        customer = next(order.payer for order in self.orders if order.payer.bic == bank.bic)
        self.console.begin_chapter(
            "Erase a customer's personal data",
            f"{customer.name} has left {bank.name} and requests erasure.",
        )
        show = f"personal-data show {customer.iban} {BOOKS_CONFIG}"
        erase = f"personal-data erase {customer.iban} {BOOKS_CONFIG} --yes --certificate"
        bank.run(f"{erase} early.json", exit_codes=FAILURE)
        self.console.print_success("erasure is refused until the retention period has ended")
        self.console.print_line(
            "For the demo, the bank's retention period is now set to zero years."
        )
        config = bank.folder / "books" / "books.toml"
        config.write_text(f"keep_years = 0\n{config.read_text()}")
        backup = bank.folder / "backup"
        shutil.copytree(config.parent, backup, ignore=shutil.ignore_patterns("people-keys*"))
        count = self.summary["records erased"] = sum(map(len, bank.query(show)["records"].values()))
        bank.run(f"{erase} erased.json", first=1)
        self.check(count, f"the key of {count} records was destroyed, and a certificate says so")
        bank.run(show, exit_codes=FAILURE)
        secrets = customer.name.encode(), customer.iban.encode()
        files = filter(Path.is_file, bank.folder.rglob("*"))
        leaks = [path for path in files if any(text in path.read_bytes() for text in secrets)]
        self.expect(leaks, [], "neither the bank's files nor its backup contain the name or IBAN")
        plaintexts = decrypt_backup_messages(config, backup)
        self.check(
            plaintexts and not any(secrets[0] in plaintext for plaintext in plaintexts),
            "the current keys decrypt other customers' messages in the backup, but not this one's",
        )


def read_closing_balances(bank: DemoBank, account: str) -> list[int]:
    """Return the closing balance in euro cents of a bank's report in two ways: as stated, and as
    the opening balance plus the entries.
    """
    # Use the date of the last entry, because the demo may have run past midnight.
    notifications = map(etree.fromstring, bank.messages["booked"])
    today = max(notification.findtext(".//{*}ValDt/{*}Dt") for notification in notifications)
    (bank.folder / "reports").mkdir()
    report = f"iso report {BOOKS_CONFIG} --account {account} --day {today} --kind camt.052"
    balances, entries_minor = dict[str, int](), 0
    for name in bank.query(f"{report} --folder reports")["files"]:
        root = etree.fromstring((bank.folder / name).read_bytes())
        (bank.folder / name).unlink()  # as if the bank's accounting system had collected it
        if root.findtext(".//{*}Acct/{*}Ccy") == "EUR":
            for balance in root.iter("{*}Bal"):
                balances[balance.findtext("{*}Tp/{*}CdOrPrtry/{*}Cd")] = read_signed_amount(balance)
            entries_minor += sum(map(read_signed_amount, root.iter("{*}Ntry")))
    opening_minor, closing_minor = (
        next(value for code, value in balances.items() if code.startswith(codes))
        for codes in (("OP", "PRCD"), ("CL", "ITBD", "ITAV"))
    )
    return [closing_minor, opening_minor + entries_minor]


def decrypt_backup_messages(config: Path, backup: Path) -> list[bytes]:
    """Return the messages in a backup of a bank's store that its current keys decrypt."""
    vault = open_vault(load_config(config), config)
    with closing(vault), closing(sqlite3.connect(backup / "books.sqlite")) as store:
        rows = store.execute("SELECT people, sealed FROM iso_messages").fetchall()
        return [message.canonical for message in decrypt_messages(vault, rows) if message]
