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
from demos.iso_cross_check import Reader
from demos.iso_day import BICS, Day, DemoPaymentOrder
from demos.network import DemoSetup, money, run_demo
from localnet.bank_services import BOOKS, HUB, BankServices, create_bank_services, exchange_cards
from localnet.network import OBSERVER, LocalNetwork, ScriptError
from tallystick.services.books.config import load_config
from tallystick.services.iso.stored_messages import unsealed
from tallystick.services.personal_data.vault import open_vault
from tallystick.wallet.client import Wallet
from tallystick.wallet.keys.signers import LocalSigner

PAYMENTS: Final = 40
"""Payments per bank, submitted in two files."""
LIQUIDITY: Final = "500000.00"
SECONDS_MAX: Final = 180.0
QUOTE_WIDTH: Final = 76
FINAL: Final = ("ACSC", "RJCT")

LABELS = {"open at the kill": "pending at the crash", "messages read back": "messages validated"}
"""Labels for the printed summary, where they differ from the keys of the `--json` output."""

Facts = dict[str, Any]


def play(stage: DemoConsole, options: argparse.Namespace) -> int:
    """Run the ISO 20022 demo. Return 0 if all checks passed."""
    setting = DemoSetup("a day of ISO 20022 messages between four banks", ready_s=150)
    return run_demo(stage, options, setting, tell)


def tell(stage: DemoConsole, network: LocalNetwork) -> tuple[bool, Facts]:
    """Run chapters 2 to 6. Return whether all checks passed, and the summary."""
    story = IsoDemo(stage, network)
    held = (
        story.open_offices()
        and story.pay()
        and story.read_back()
        and story.add_up()
        and story.forget()
    )
    nodes = [name for name in network.running if "'s " not in name]
    facts = story.facts | {"state_roots": network.wait_same_state(nodes)}
    stage.table(
        "Summary", [(LABELS.get(name, name), str(value)) for name, value in story.facts.items()]
    )
    return held, facts


@dataclass
class IsoDemo:
    """The steps of the ISO 20022 demo and the state that they share."""

    stage: DemoConsole
    network: LocalNetwork
    facts: Facts = field(default_factory=dict)
    day: Day = field(default_factory=Day)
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

    def open_offices(self) -> bool:
        self.stage.chapter(
            "Start each bank's books service and gateway",
            "A bank's payment hub writes ISO 20022 files to one directory and reads the "
            "responses from another.",
        )
        self.offices = create_bank_services(self.network, BICS)
        for office in self.offices:
            office.start(BOOKS)
        with self.stage.progress("indexing the ledger and funding the banks", 2) as bar:
            self.each(lambda office: office.wait_for(BOOKS))
            bar.advance()
            asyncio.run(self.introduce())
            bar.advance()
        for office in self.offices:
            office.start(HUB)
        self.each(lambda office: office.wait_for(HUB))
        for office in self.offices:
            self.stage.tell(f"{office.bank:8} {office.bic}   [dim]{office.messages}[/]")
        self.stage.tell("The four gateways are running and have exchanged their descriptors.")
        return True

    async def introduce(self) -> None:
        """Fund each bank, add the other banks' BICs to its payee directory, and exchange the
        gateway descriptors.
        """
        folder = self.network.folder
        mint = LocalSigner.from_keystore(
            folder / "wallets" / "central-bank.keystore.json",
            (folder / "wallets" / "central-bank.password").read_text().strip(),
        )
        async with Wallet(folder, mint, token=self.network.token("central-bank")) as wallet:
            for office in self.offices:
                await wallet.issue(office.account, LIQUIDITY, "EUR")
        for office in self.offices:
            others = [
                {"name": each.bank, "account": each.account, "bic": each.bic}
                for each in self.offices
                if each is not office
            ]
            async with Wallet(office.network_file, token=self.network.token(office.bank)) as wallet:
                await wallet.books.payees.add(others)
        await exchange_cards(self.offices)

    def pay(self) -> bool:
        self.stage.chapter(
            "Send payments and crash a gateway",
            f"Each bank submits {PAYMENTS} customer payments as pacs.008 messages. One extra "
            "file contains an invalid IBAN.",
        )
        for office in self.offices:
            self.orders[office.bank] = self.day.payments(office.bic, PAYMENTS)
        first, victim = self.offices[0], self.offices[1]
        wrong = self.day.payments(first.bic, 5)
        iban = wrong[3].payee.iban
        self.hand_in(
            first,
            "wrong.xml",
            self.day.file(wrong).replace(iban, f"{iban[:-1]}{9 - int(iban[-1])}"),
        )
        with self.stage.progress("waiting for status reports", 4 * PAYMENTS) as bar:
            self.submit_half(1)
            taken = victim.messages / "in" / "customers-1.xml"
            seen = self.wait(lambda: not taken.exists(), bar.advance, 0)
            self.submit_half(2)
            victim.kill(HUB)
            left = PAYMENTS - len(self.ended[victim.bank])
            victim.start(HUB)
            self.wait(
                lambda: all(len(self.ended[each.bank]) == PAYMENTS for each in self.offices),
                bar.advance,
                seen,
            )
        self.stage.tell(
            f"{victim.bank}'s gateway was killed with {left} payments pending, then restarted."
        )
        statuses = Counter(
            status for each in self.offices for status in self.ended[each.bank].values()
        )
        self.facts |= {
            "payments": sum(statuses.values()),
            "settled": statuses["ACSC"],
            "open at the kill": left,
        }
        refusal = [each for each in self.answers[first.bank].values() if b"admi.002" in each]
        held = self.stage.check(
            statuses["ACSC"] == 4 * PAYMENTS,
            f"all {4 * PAYMENTS} payments settled, each with one final status",
        )
        if refusal:
            self.stage.quote(fill(text_of(refusal[0], "RsnDesc"), QUOTE_WIDTH))
        return (
            self.stage.check(
                len(refusal) == 1,
                "the invalid file paid nothing, and the response locates the error",
            )
            and held
        )

    def read_back(self) -> bool:
        reader = Reader()
        self.stage.chapter(
            "Validate the messages with a third-party library",
            "Every response, incoming payment and booking notification is checked with "
            f"{reader.name}.",
        )
        self.wait(lambda: sum(map(len, self.received.values())) == 4 * PAYMENTS)
        entries = 4 * (2 * PAYMENTS)  # a debit and a credit for each payment
        self.wait(
            lambda: (
                sum(b"<UETR>" in each for files in self.booked.values() for each in files.values())
                == entries
            )
        )
        contents = [
            each
            for folder in (self.answers, self.received, self.booked)
            for files in folder.values()
            for each in files.values()
        ]
        faults = [fault for content in contents for fault in reader.faults(content)]
        for fault in faults[:5]:
            self.stage.bad(fault)
        self.facts["messages read back"] = len(contents)
        return self.stage.check(not faults, f"{len(contents)} messages conform to their schemas")

    def add_up(self) -> bool:
        self.stage.chapter(
            "Reconcile the balances",
            "Compare the payment orders, the balances proven by the nodes, and each bank's "
            "intraday report (camt.052).",
        )
        proven = asyncio.run(self.proven())
        with ThreadPoolExecutor(len(self.offices)) as together:
            reports = list(together.map(self.report, self.offices))
        held = True
        for office, reported in zip(self.offices, reports, strict=True):
            orders = [each for some in self.orders.values() for each in some]
            sent = sum(each.amount_minor for each in orders if each.payer.bic == office.bic)
            came = sum(each.amount_minor for each in orders if each.payee.bic == office.bic)
            left = int(LIQUIDITY.replace(".", "")) + came - sent
            self.stage.tell(
                f"{office.bank}   sent {money(sent):>10}   received {money(came):>10}   "
                f"balance {money(left):>11} EUR"
            )
            held &= [left] * 3 == [proven[office.bank], *reported]
        return self.stage.check(
            held, "opening balance plus entries equals closing balance, and matches the ledger"
        )

    async def proven(self) -> dict[str, int]:
        """Return each bank's balance in cents, verified against the nodes' proofs."""
        async with Wallet(self.network.folder, token=self.network.token(OBSERVER)) as wallet:
            return {
                each.bank: (await wallet.balance(each.account)).minor["EUR"]
                for each in self.offices
            }

    def forget(self) -> bool:
        office = self.offices[0]
        gone = self.orders[office.bank][0].payer
        self.stage.chapter(
            "Erase a customer's personal data",
            f"{gone.name} has left {office.bank} and requests erasure.",
        )
        about = (gone.iban, "--config", "books.toml")
        early = self.said(
            office, 1, "people", "erase", *about, "--certificate", "early.json", "--yes"
        )
        held = self.stage.check(
            early != 0, "erasure is refused until the retention period has ended"
        )

        self.stage.tell("For the demo, the bank's retention period is now set to zero years.")
        config = office.folder / "books.toml"
        config.write_text(f"{config.read_text()}keep_years = 0\n")
        backup = office.folder.with_name("backup")
        shutil.copytree(office.folder, backup, ignore=shutil.ignore_patterns("people-keys*"))
        self.facts["records erased"] = sum(
            map(len, office.must("people", "show", *about)["records"].values())
        )
        done = self.said(
            office, 1, "people", "erase", *about, "--certificate", "erased.json", "--yes"
        )
        held &= self.stage.check(
            done == 0 and self.facts["records erased"] > 0,
            "the customer's key was destroyed, and a signed certificate records the erasure",
        )
        after = self.said(office, 1, "people", "show", *about)
        held &= self.stage.check(after != 0, "a search for the IBAN finds no customer")
        places = [
            path.relative_to(self.network.folder)
            for folder in (office.folder, backup)
            for path in files_in(folder)
            if holds(path, gone.name, gone.iban)
        ]
        for path in places:
            self.stage.bad(str(path))
        held &= self.stage.check(
            not places, "neither the bank's files nor its backup contain the name or the IBAN"
        )
        return held & self.stage.check(
            decryptable_in_backup(office.folder / "books.toml", backup, gone.name) == (True, False),
            "the current keys decrypt other customers' messages in the backup, but not this "
            "customer's",
        )

    # -- helpers --

    def each(self, work: Callable[[BankServices], object]) -> None:
        """Run `work` for all banks in parallel."""
        with ThreadPoolExecutor(len(self.offices)) as together:
            list(together.map(work, self.offices))

    def said(self, office: BankServices, lines: int, *words: str) -> int:
        """Run a command in a bank's directory, print the first lines of its output, and return its
        exit status.
        """
        self.stage.command(f"tallystick {shlex.join(words)}")
        done = office.run(*words)
        for line in (done.stdout + done.stderr).strip().splitlines()[:lines]:
            self.stage.quote(fill(line, QUOTE_WIDTH))
        return done.returncode

    def hand_in(self, office: BankServices, name: str, text: str) -> None:
        """Submit a file as a payment hub would: write it under a temporary name, then rename it."""
        folder = office.messages / "in"
        (folder / f".{name}").write_text(text, "utf-8")
        (folder / f".{name}").rename(folder / name)

    def submit_half(self, half: int) -> None:
        """Submit the first or second half of each bank's payments."""
        for office in self.offices:
            payments = self.orders[office.bank][half - 1 :: 2]
            self.hand_in(office, f"customers-{half}.xml", self.day.file(payments))

    def collect(self) -> None:
        """Collect the new files from each bank's gateway. Raise `ScriptError` if a payment has two
        different final statuses.
        """
        for office in self.offices:
            ended = self.ended[office.bank]
            folders = {"out": self.answers, "received": self.received, "booked": self.booked}
            for folder, kept in folders.items():
                for path in sorted((office.messages / folder).glob("*.xml")):
                    content = kept[office.bank][path.name] = path.read_bytes()
                    path.unlink()
                    for uetr, status in final_statuses(content):
                        if ended.setdefault(uetr, status) != status:
                            raise ScriptError(f"payment {uetr} has two different final statuses")

    def wait(
        self,
        holds: Callable[[], bool],
        advance: Callable[[int], None] = lambda _: None,
        seen: int = 0,
    ) -> int:
        """Collect files until `holds` returns true, reporting new final statuses to `advance`.
        Raise `ScriptError` on timeout.
        """
        until = time.monotonic() + SECONDS_MAX
        while not holds():
            if time.monotonic() > until:
                raise ScriptError(
                    f"messages are still missing after {SECONDS_MAX:.0f} s; see "
                    f"{self.network.folder}/offices/*/hub.log"
                )
            time.sleep(0.1)
            self.collect()
            now = sum(map(len, self.ended.values()))
            advance(now - seen)
            seen = now
        return seen

    def report(self, office: BankServices) -> list[int]:
        """Return the closing balance of a bank's report in two ways: as stated, and as the opening
        balance plus the entries.
        """
        # Use the date of the last entry, because the demo may have run past midnight.
        entries_told = map(etree.fromstring, self.booked[office.bank].values())
        today = max(each.findtext(".//{*}ValDt/{*}Dt") for each in entries_told)
        words = (
            "iso",
            "report",
            "--config",
            "books.toml",
            "--account",
            office.account,
            "--day",
            today,
            "--kind",
            "camt.052",
            "--folder",
            "reports",
        )
        (office.folder / "reports").mkdir(exist_ok=True)
        files = office.must(*words)["files"]
        stands: dict[str, int] = {}
        entries = 0
        for name in files:
            content = (office.folder / name).read_bytes()
            (office.folder / name).unlink()  # as if the bank's accounting system had collected it
            root = etree.fromstring(content)
            if root.find(".//{*}Acct/{*}Ccy").text != "EUR":
                continue
            for balance in root.iter("{*}Bal"):
                stands[balance.findtext("{*}Tp/{*}CdOrPrtry/{*}Cd")] = signed(balance)
            entries += sum(map(signed, root.iter("{*}Ntry")))
        opening = next(
            value for code, value in stands.items() if code.startswith("OP") or code == "PRCD"
        )
        closing = next(
            value for code, value in stands.items() if code.startswith(("CL", "ITBD", "ITAV"))
        )
        return [closing, opening + entries]


def final_statuses(content: bytes) -> Iterator[tuple[str, str]]:
    """Yield (UETR, status) for each payment that has a final status in a status report."""
    for part in etree.fromstring(content).iter("{*}TxInfAndSts"):
        uetr, status = part.findtext("{*}OrgnlUETR"), part.findtext("{*}TxSts")
        if uetr and status in FINAL:
            yield uetr, status


def signed(element: Any) -> int:
    """Return the amount of a balance or entry in cents, negative for a debit."""
    minor = round(float(element.findtext("{*}Amt")) * 100)
    return minor if element.findtext("{*}CdtDbtInd") == "CRDT" else -minor


def text_of(content: bytes, tag: str) -> str:
    return str(next(etree.fromstring(content).iter(f"{{*}}{tag}")).text)


def decryptable_in_backup(config: Path, backup: Path, name: str) -> tuple[bool, bool]:
    """Try the current keys on a backup of the bank's store. Return whether they decrypt any
    message, and whether a decrypted message contains `name`.
    """
    vault = open_vault(load_config(config), config)
    with closing(vault), closing(sqlite3.connect(backup / "books.sqlite")) as store:
        rows = store.execute("SELECT people, sealed FROM iso_messages").fetchall()
        opened = [each.canonical for each in unsealed(vault, rows) if each is not None]
    return bool(opened), any(name.encode() in each for each in opened)


def files_in(folder: Path) -> Iterator[Path]:
    return (path for path in sorted(folder.rglob("*")) if path.is_file())


def holds(path: Path, *texts: str) -> bool:
    """Return whether a file contains any of `texts`, encoded as UTF-8."""
    content = path.read_bytes()
    return any(text.encode() in content for text in texts)
