"""The `iso` demo: a day of ISO 20022 messages between four banks, each with a books service and a
gateway.

One gateway is killed partway through. The demo then checks that every payment settled exactly once
and has one final status, that third-party libraries can parse every response, and that the totals
match the ledger. Finally, it erases one customer's personal data.
"""

import argparse
import asyncio
import shlex
import shutil
import sqlite3
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass, field
from pathlib import Path
from textwrap import fill
from typing import Any, Final

from lxml import etree

from demos.display import DemoConsole
from demos.iso_cross_check import MessageValidator
from demos.iso_day import BICS, DayGenerator, DemoPaymentOrder
from demos.network import DemoSetup, format_money, run_demo
from localnet.bank_services import (
    BOOKS,
    HUB,
    BankServices,
    create_bank_services,
    exchange_descriptors,
)
from localnet.network import OBSERVER, LocalNetwork, ScriptError
from tallystick.services.books.config import load_config
from tallystick.services.iso.store.stored_messages import decrypt_messages
from tallystick.services.personal_data.vault import open_vault
from tallystick.wallet.client import Wallet
from tallystick.wallet.keys.signers import LocalSigner

PAYMENTS: Final = 40
"""Payments per bank, submitted in two files."""
LIQUIDITY: Final = "500000.00"
SECONDS_MAX: Final = 180.0
QUOTE_WIDTH: Final = 76
FINAL_STATUSES: Final = ("ACSC", "RJCT")

LABELS = {"open at the kill": "pending at the crash", "messages read back": "messages validated"}
"""Labels for the printed summary, where they differ from the keys of the `--json` output."""

Facts = dict[str, Any]


def run(console: DemoConsole, options: argparse.Namespace) -> int:
    """Run the ISO 20022 demo. Return 0 if all checks passed."""
    setup = DemoSetup("a day of ISO 20022 messages between four banks", ready_timeout_s=150)
    return run_demo(console, options, setup, run_chapters)


def run_chapters(console: DemoConsole, network: LocalNetwork) -> tuple[bool, Facts]:
    """Run chapters 2 to 6. Return whether all checks passed, and the summary."""
    demo = IsoDemo(console, network)
    passed = (
        demo.start_bank_services()
        and demo.pay()
        and demo.validate_messages()
        and demo.reconcile_balances()
        and demo.erase_customer()
    )
    nodes = [name for name in network.running if "'s " not in name]
    facts = demo.facts | {"state_roots": network.wait_for_same_state(nodes)}
    console.print_table(
        "Summary", [(LABELS.get(name, name), str(value)) for name, value in demo.facts.items()]
    )
    return passed, facts


@dataclass
class IsoDemo:
    """The steps of the ISO 20022 demo and the state that they share."""

    stage: DemoConsole
    network: LocalNetwork
    facts: Facts = field(default_factory=dict)
    day: DayGenerator = field(default_factory=DayGenerator)
    offices: list[BankServices] = field(default_factory=list)
    orders: dict[str, list[DemoPaymentOrder]] = field(default_factory=lambda: defaultdict(list))
    """The payment orders, by the payer's bank."""
    answers: dict[str, dict[str, bytes]] = field(default_factory=lambda: defaultdict(dict))
    """The files that each bank's payment hub has collected from its `out` directory, by file
    name.
    """
    received: dict[str, dict[str, bytes]] = field(default_factory=lambda: defaultdict(dict))
    booked: dict[str, dict[str, bytes]] = field(default_factory=lambda: defaultdict(dict))
    ended: dict[str, dict[str, str]] = field(default_factory=lambda: defaultdict(dict))
    """Each bank's final statuses, by UETR."""

    # -- chapters --

    def start_bank_services(self) -> bool:
        self.stage.begin_chapter(
            "Start each bank's books service and gateway",
            "A bank's payment hub writes ISO 20022 files to one directory and reads the "
            "responses from another.",
        )
        self.offices = create_bank_services(self.network, BICS)
        for services in self.offices:
            services.start(BOOKS)
        with self.stage.progress("indexing the ledger and funding the banks", 2) as bar:
            self.for_each_bank(lambda services: services.wait_for(BOOKS))
            bar.advance()
            asyncio.run(self.connect_banks())
            bar.advance()
        for services in self.offices:
            services.start(HUB)
        self.for_each_bank(lambda services: services.wait_for(HUB))
        for services in self.offices:
            self.stage.print_line(f"{services.bank:8} {services.bic}   [dim]{services.messages}[/]")
        self.stage.print_line("The four gateways are running and have exchanged their descriptors.")
        return True

    async def connect_banks(self) -> None:
        """Fund each bank, add the other banks' BICs to its payee directory, and exchange the
        gateway descriptors.
        """
        folder = self.network.folder
        issuer_signer = LocalSigner.from_keystore(
            folder / "wallets" / "central-bank.keystore.json",
            (folder / "wallets" / "central-bank.password").read_text().strip(),
        )
        async with Wallet(
            folder, issuer_signer, token=self.network.token("central-bank")
        ) as wallet:
            for services in self.offices:
                await wallet.issue(services.account, LIQUIDITY, "EUR")
        for services in self.offices:
            payees = [
                {"name": other.bank, "account": other.account, "bic": other.bic}
                for other in self.offices
                if other is not services
            ]
            async with Wallet(
                services.network_file, token=self.network.token(services.bank)
            ) as wallet:
                await wallet.books.payees.add(payees)
        await exchange_descriptors(self.offices)

    def pay(self) -> bool:
        self.stage.begin_chapter(
            "Send payments and crash a gateway",
            f"Each bank submits {PAYMENTS} customer payments as pacs.008 messages. One extra "
            "file contains an invalid IBAN.",
        )
        for services in self.offices:
            self.orders[services.bank] = self.day.payments(services.bic, PAYMENTS)
        first, victim = self.offices[0], self.offices[1]
        invalid_orders = self.day.payments(first.bic, 5)
        iban = invalid_orders[3].payee.iban
        self.submit_file(
            first,
            "wrong.xml",
            self.day.file(invalid_orders).replace(iban, f"{iban[:-1]}{9 - int(iban[-1])}"),
        )
        with self.stage.progress("waiting for status reports", 4 * PAYMENTS) as bar:
            self.submit_half(1)
            inbox_file = victim.messages / "in" / "customers-1.xml"
            final_count = self.collect_until(lambda: not inbox_file.exists(), bar.advance, 0)
            self.submit_half(2)
            victim.kill(HUB)
            pending_count = PAYMENTS - len(self.ended[victim.bank])
            victim.start(HUB)
            self.collect_until(
                lambda: all(len(self.ended[bank.bank]) == PAYMENTS for bank in self.offices),
                bar.advance,
                final_count,
            )
        self.stage.print_line(
            f"{victim.bank}'s gateway was killed with {pending_count} payments pending, then restarted."
        )
        statuses = Counter(
            status for bank in self.offices for status in self.ended[bank.bank].values()
        )
        self.facts |= {
            "payments": sum(statuses.values()),
            "settled": statuses["ACSC"],
            "open at the kill": pending_count,
        }
        rejections = [
            response for response in self.answers[first.bank].values() if b"admi.002" in response
        ]
        passed = self.stage.check(
            statuses["ACSC"] == 4 * PAYMENTS,
            f"all {4 * PAYMENTS} payments settled, each with one final status",
        )
        if rejections:
            self.stage.print_output(fill(find_element_text(rejections[0], "RsnDesc"), QUOTE_WIDTH))
        return (
            self.stage.check(
                len(rejections) == 1,
                "the invalid file paid nothing, and the response locates the error",
            )
            and passed
        )

    def validate_messages(self) -> bool:
        validator = MessageValidator()
        self.stage.begin_chapter(
            "Validate the messages with a third-party library",
            "Every response, incoming payment and booking notification is checked with "
            f"{validator.name}.",
        )
        self.collect_until(lambda: sum(map(len, self.received.values())) == 4 * PAYMENTS)
        entry_count = 4 * (2 * PAYMENTS)  # a debit and a credit for each payment
        self.collect_until(
            lambda: (
                sum(b"<UETR>" in data for files in self.booked.values() for data in files.values())
                == entry_count
            )
        )
        contents = [
            data
            for folder in (self.answers, self.received, self.booked)
            for files in folder.values()
            for data in files.values()
        ]
        errors = [error for content in contents for error in validator.find_errors(content)]
        for error in errors[:5]:
            self.stage.print_failure(error)
        self.facts["messages read back"] = len(contents)
        return self.stage.check(not errors, f"{len(contents)} messages conform to their schemas")

    def reconcile_balances(self) -> bool:
        self.stage.begin_chapter(
            "Reconcile the balances",
            "Compare the payment orders, the balances proven by the nodes, and each bank's "
            "intraday report (camt.052).",
        )
        proven_balances = asyncio.run(self.fetch_proven_balances())
        with ThreadPoolExecutor(len(self.offices)) as executor:
            reports = list(executor.map(self.read_closing_balances, self.offices))
        passed = True
        for services, reported in zip(self.offices, reports, strict=True):
            orders = [order for bank_orders in self.orders.values() for order in bank_orders]
            sent_minor = sum(
                order.amount_minor for order in orders if order.payer.bic == services.bic
            )
            received_minor = sum(
                order.amount_minor for order in orders if order.payee.bic == services.bic
            )
            balance_minor = int(LIQUIDITY.replace(".", "")) + received_minor - sent_minor
            self.stage.print_line(
                f"{services.bank}   sent {format_money(sent_minor):>10}   received {format_money(received_minor):>10}   "
                f"balance {format_money(balance_minor):>11} EUR"
            )
            passed &= [balance_minor] * 3 == [proven_balances[services.bank], *reported]
        return self.stage.check(
            passed, "opening balance plus entries equals closing balance, and matches the ledger"
        )

    async def fetch_proven_balances(self) -> dict[str, int]:
        """Return each bank's balance in cents, verified against the nodes' proofs."""
        async with Wallet(self.network.folder, token=self.network.token(OBSERVER)) as wallet:
            return {
                services.bank: (await wallet.balance(services.account)).minor["EUR"]
                for services in self.offices
            }

    def erase_customer(self) -> bool:
        services = self.offices[0]
        customer = self.orders[services.bank][0].payer
        self.stage.begin_chapter(
            "Erase a customer's personal data",
            f"{customer.name} has left {services.bank} and requests erasure.",
        )
        customer_args = (customer.iban, "--config", "books.toml")
        erase_args = ("personal-data", "erase", *customer_args, "--certificate")
        early_code = self.run_and_print(services, 1, *erase_args, "early.json", "--yes")
        passed = self.stage.check(
            early_code != 0, "erasure is refused until the retention period has ended"
        )

        self.stage.print_line("For the demo, the bank's retention period is now set to zero years.")
        config = services.folder / "books.toml"
        config.write_text(f"{config.read_text()}keep_years = 0\n")
        backup = services.folder.with_name("backup")
        shutil.copytree(services.folder, backup, ignore=shutil.ignore_patterns("people-keys*"))
        records = services.run_json_command("personal-data", "show", *customer_args)["records"]
        self.facts["records erased"] = sum(map(len, records.values()))
        erase_code = self.run_and_print(services, 1, *erase_args, "erased.json", "--yes")
        passed &= self.stage.check(
            erase_code == 0 and self.facts["records erased"] > 0,
            "the customer's key was destroyed, and a signed certificate records the erasure",
        )
        search_code = self.run_and_print(services, 1, "personal-data", "show", *customer_args)
        passed &= self.stage.check(search_code != 0, "a search for the IBAN finds no customer")
        leaking_paths = [
            path.relative_to(self.network.folder)
            for folder in (services.folder, backup)
            for path in walk_files(folder)
            if file_contains(path, customer.name, customer.iban)
        ]
        for path in leaking_paths:
            self.stage.print_failure(str(path))
        passed &= self.stage.check(
            not leaking_paths,
            "neither the bank's files nor its backup contain the name or the IBAN",
        )
        return passed & self.stage.check(
            check_backup_decryption(services.folder / "books.toml", backup, customer.name)
            == (True, False),
            "the current keys decrypt other customers' messages in the backup, but not this "
            "customer's",
        )

    # -- helpers --

    def for_each_bank(self, work: Callable[[BankServices], object]) -> None:
        """Run `work` for all banks in parallel."""
        with ThreadPoolExecutor(len(self.offices)) as executor:
            list(executor.map(work, self.offices))

    def run_and_print(self, services: BankServices, lines: int, *args: str) -> int:
        """Run a command in a bank's directory, print the first lines of its output, and return its
        exit status.
        """
        self.stage.print_command(f"tallystick {shlex.join(args)}")
        process = services.run(*args)
        for line in (process.stdout + process.stderr).strip().splitlines()[:lines]:
            self.stage.print_output(fill(line, QUOTE_WIDTH))
        return process.returncode

    def submit_file(self, services: BankServices, name: str, text: str) -> None:
        """Submit a file as a payment hub would: write it under a temporary name, then rename it."""
        folder = services.messages / "in"
        (folder / f".{name}").write_text(text, "utf-8")
        (folder / f".{name}").rename(folder / name)

    def submit_half(self, half: int) -> None:
        """Submit the first or second half of each bank's payments."""
        for services in self.offices:
            payments = self.orders[services.bank][half - 1 :: 2]
            self.submit_file(services, f"customers-{half}.xml", self.day.file(payments))

    def collect_files(self) -> None:
        """Collect the new files from each bank's gateway. Raise `ScriptError` if a payment has two
        different final statuses.
        """
        for services in self.offices:
            statuses = self.ended[services.bank]
            folders = {"out": self.answers, "received": self.received, "booked": self.booked}
            for folder, files_by_bank in folders.items():
                for path in sorted((services.messages / folder).glob("*.xml")):
                    content = files_by_bank[services.bank][path.name] = path.read_bytes()
                    path.unlink()
                    for uetr, status in iter_final_statuses(content):
                        if statuses.setdefault(uetr, status) != status:
                            raise ScriptError(f"payment {uetr} has two different final statuses")

    def collect_until(
        self,
        holds: Callable[[], bool],
        advance: Callable[[int], None] = lambda _: None,
        seen: int = 0,
    ) -> int:
        """Collect files until `holds` returns true, reporting new final statuses to `advance`.
        Raise `ScriptError` on timeout.
        """
        deadline_s = time.monotonic() + SECONDS_MAX
        while not holds():
            if time.monotonic() > deadline_s:
                raise ScriptError(
                    f"messages are still missing after {SECONDS_MAX:.0f} s; see "
                    f"{self.network.folder}/offices/*/hub.log"
                )
            time.sleep(0.1)
            self.collect_files()
            final_count = sum(map(len, self.ended.values()))
            advance(final_count - seen)
            seen = final_count
        return seen

    def read_closing_balances(self, services: BankServices) -> list[int]:
        """Return the closing balance of a bank's report in two ways: as stated, and as the opening
        balance plus the entries.
        """
        # Use the date of the last entry, because the demo may have run past midnight.
        notifications = map(etree.fromstring, self.booked[services.bank].values())
        today = max(notification.findtext(".//{*}ValDt/{*}Dt") for notification in notifications)
        args = (
            "iso",
            "report",
            "--config",
            "books.toml",
            "--account",
            services.account,
            "--day",
            today,
            "--kind",
            "camt.052",
            "--folder",
            "reports",
        )
        (services.folder / "reports").mkdir(exist_ok=True)
        files = services.run_json_command(*args)["files"]
        balances: dict[str, int] = {}
        entries_minor = 0
        for name in files:
            content = (services.folder / name).read_bytes()
            (services.folder / name).unlink()  # as if the bank's accounting system had collected it
            root = etree.fromstring(content)
            if root.find(".//{*}Acct/{*}Ccy").text != "EUR":
                continue
            for balance in root.iter("{*}Bal"):
                balances[balance.findtext("{*}Tp/{*}CdOrPrtry/{*}Cd")] = signed_amount_minor(
                    balance
                )
            entries_minor += sum(map(signed_amount_minor, root.iter("{*}Ntry")))
        opening_minor = next(
            value for code, value in balances.items() if code.startswith("OP") or code == "PRCD"
        )
        closing_minor = next(
            value for code, value in balances.items() if code.startswith(("CL", "ITBD", "ITAV"))
        )
        return [closing_minor, opening_minor + entries_minor]


def iter_final_statuses(content: bytes) -> Iterator[tuple[str, str]]:
    """Yield (UETR, status) for each payment that has a final status in a status report."""
    for element in etree.fromstring(content).iter("{*}TxInfAndSts"):
        uetr = element.findtext("{*}OrgnlUETR")
        status = element.findtext("{*}TxSts")
        if uetr and status in FINAL_STATUSES:
            yield uetr, status


def signed_amount_minor(element: Any) -> int:
    """Return the amount of a balance or entry in cents, negative for a debit."""
    minor = round(float(element.findtext("{*}Amt")) * 100)
    return minor if element.findtext("{*}CdtDbtInd") == "CRDT" else -minor


def find_element_text(content: bytes, tag: str) -> str:
    return str(next(etree.fromstring(content).iter(f"{{*}}{tag}")).text)


def check_backup_decryption(config: Path, backup: Path, name: str) -> tuple[bool, bool]:
    """Try the current keys on a backup of the bank's store. Return whether they decrypt any
    message, and whether a decrypted message contains `name`.
    """
    vault = open_vault(load_config(config), config)
    with closing(vault), closing(sqlite3.connect(backup / "books.sqlite")) as store:
        rows = store.execute("SELECT people, sealed FROM iso_messages").fetchall()
        plaintexts = [
            message.canonical for message in decrypt_messages(vault, rows) if message is not None
        ]
    return bool(plaintexts), any(name.encode() in plaintext for plaintext in plaintexts)


def walk_files(folder: Path) -> Iterator[Path]:
    return (path for path in sorted(folder.rglob("*")) if path.is_file())


def file_contains(path: Path, *texts: str) -> bool:
    """Return whether a file contains any of `texts`, encoded as UTF-8."""
    content = path.read_bytes()
    return any(text.encode() in content for text in texts)
