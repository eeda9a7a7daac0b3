"""The `production` demo: two banks are set up with `bank setup`, take their root keys offline, and
run a business day between their payment hubs.

The network is the one that tests/production uses (`localnet.production`). A further scene is a
function in `SCENES`. The day is reconciled from what the hubs sent and received, so a scene only
has to send through them. Every name is invented.
"""

import shlex
import threading
import time
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import asdict
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from typing import Final

from demos import (
    production_approval,
    production_customers,
    production_day,
    production_funding,
    production_instant,
    production_sanctions,
)
from demos.network import format_money, require_settled
from localnet.consortium import Consortium
from localnet.gateway import open_root_wallet
from localnet.network import BOOKS
from localnet.payment_hub import Booking, Report, RequestRefused
from localnet.production import CENTRAL_BANK, OPENING_BALANCE, ProductionNetwork
from localnet.production_bank import ProductionBank
from localnet.waiting import wait_until
from tallystick import BlockingWallet, BusinessDay
from tallystick.common.clock import unix_ms
from tallystick.common.time_units import DAY_MS
from tallystick.network.wire.transactions.queues import date_to_number

SCENES: Final[Sequence[Callable[[production_day.ProductionDay], None]]] = (
    production_day.pay_both_ways,
    production_day.return_payment,
    production_day.recall_payment,
    production_day.reject_payment,
    production_instant.pay_instantly,
    production_approval.approve_large_payment,
    production_day.onboard_customer,
    production_customers.open_structuring_case,
    production_sanctions.block_incoming_payment,
)
"""The chapters of the business day, in order."""
CLOSE_DELAY_MS: Final = 5_000

_PRINTING: Final = threading.Lock()


class ProductionDemo(production_day.ProductionDay):
    """Shows the `bank` commands of each bank."""

    headline = "two banks run as in production, and reconcile a business day"

    def start_network(self) -> None:
        self.console.begin_chapter(
            "Found the network",
            "Four parties run one validator each. Only public files pass between them.",
        )
        consortium = Consortium(self.folder, self.options.keep)
        production = self.production = ProductionNetwork(consortium, engine=self.options.engine)
        self.servers.callback(production.stop)
        production.found()
        self.console.print_success(f"validators: {', '.join(consortium.node_owners)}")
        self.set_up_banks()
        production_funding.fund_banks(self, self.rtgs)

    def set_up_banks(self) -> None:
        self.console.begin_chapter(
            "Set up two banks",
            "Each writes one bank.toml. bank-a has SQLite, key files and two root keys, which "
            "sign an approval file offline. bank-b has PostgreSQL, and its keys in SoftHSM.",
        )
        production = self.production
        production.consortium.on_command = self.print_command
        self.rtgs = production_funding.start_banks_and_reserve(production)
        production.consortium.on_command = lambda *_: None
        for fallback in production.fallbacks:
            self.console.print_injected_fault(fallback)
        for bank in production.banks:
            self.console.print_command(f"{bank.name}$ tallystick bank run")
            self.console.print_line(f"{bank.bic}  [dim]{bank.folder / 'bank.toml'}[/]")
        self.console.print_success(
            f"the root keys are in {self.folder / 'offline'}, and no service has their password"
        )
        self.summary["fallbacks"] = production.fallbacks

    def run_chapters(self) -> None:
        self.open_ms = unix_ms()
        self.business_date = datetime.fromtimestamp(self.open_ms // 1_000, UTC).date()
        self.held_back_minor = Counter()
        for bank in self.production.banks:
            bank.hub.business_date = self.business_date
        for scene in SCENES:
            scene(self)
        self.close_day()
        for bank in self.production.banks:
            self.reconcile(bank)
        self.summary["reconciled"] = [bank.name for bank in self.production.banks]
        orders = (order for bank in self.production.banks for order in bank.hub.orders)
        self.summary["orders"] = [asdict(order) | {"deadline": None} for order in orders]
        production_funding.verify_statement(self, self.rtgs)
        self.check_banks()

    def close_day(self) -> None:
        self.console.begin_chapter(
            "Close the day and reconcile",
            "For each bank, the hub's own records, the camt.054 notifications, the camt.053 "
            "statement and the balance that the validators prove must agree.",
        )
        for bank in self.production.banks:
            for order in bank.hub.orders:
                bank.hub.wait_for_status(order)
        issuer, close_ms = self.get_wallet(CENTRAL_BANK), unix_ms() + CLOSE_DELAY_MS
        # A date ends at its close only if another business day follows.
        next_date = self.business_date + timedelta(days=1)
        days = (
            BusinessDay(date_to_number(self.business_date), self.open_ms, *[close_ms] * 3),
            BusinessDay(date_to_number(next_date), close_ms + 1_000, *[close_ms + DAY_MS] * 3),
        )
        require_settled(issuer.set_calendar(issuer.plan_calendar("EUR", days)))
        self.console.print_success(
            f"the central bank closes {self.business_date} for EUR, and opens {next_date}"
        )

    def wait_for_statement(self, bank: ProductionBank) -> Report:
        def request_statement() -> list[Report]:
            time.sleep(1)
            try:
                return [bank.hub.request_report("camt.053")]
            except RequestRefused as refusal:
                if refusal.code != "DT01":  # the day has not ended yet
                    raise
                return []

        return wait_until(request_statement, f"{bank.name} has no statement")[0]

    def reconcile(self, bank: ProductionBank) -> None:
        hub, held_back_minor = bank.hub, self.held_back_minor[bank.name]
        sent = [order for order in hub.orders if hub.wait_for_status(order).code == "ACSC"]
        received = self.collect_incoming(bank)
        own_records = [Booking(order.uetr, -order.amount_minor) for order in sent] + received
        for order in sent:
            hub.wait_for_booking(order)
        statement = self.wait_for_statement(bank)

        def list_notified() -> list[Booking]:
            notified = [entry for file in hub.find_messages("booked") for entry in file.bookings]
            return notified if Counter(own_records) <= Counter(notified) else []

        wait_until(list_notified, f"{bank.name} lacks a camt.054")
        opening_minor = int(Decimal(OPENING_BALANCE) * 100)
        own_minor = opening_minor + sum(entry.amount_minor for entry in own_records)
        entries_minor = sum(entry.amount_minor for entry in statement.entries)
        figures = {
            "hub": own_minor + held_back_minor,
            "camt.053, entries": statement.opening_minor + entries_minor,
            "camt.053, closing": statement.closing_minor,
            "ledger": bank.fetch_balance_minor(),
        }
        self.console.print_table(
            f"{bank.name}: {len(sent)} debits, {len(received)} credits",
            [(label, f"{format_money(minor):>14} EUR") for label, minor in figures.items()],
        )
        missing = list(Counter(own_records) - Counter(statement.entries))
        self.expect(missing, [], "each of the hub's payments is notified, and is in the statement")
        self.expect(len(set(figures.values())), 1, "all four figures agree to the cent")

    def collect_incoming(self, bank: ProductionBank) -> list[Booking]:
        """Return the credits that reached a bank's hub for its settlement account.

        Waits until they add up to what the other hub has paid, less what is held back.
        """
        (other,) = (other.hub for other in self.production.banks if other is not bank)
        paid_minor = sum(
            order.amount_minor
            for order in other.orders
            if other.wait_for_status(order).code == "ACSC" and order.uetr not in self.direct_uetrs
        )

        def list_credits() -> list[Booking]:
            incoming = [
                Booking(message.uetr, message.amount_minor)
                for message in bank.hub.find_messages("received")
                if message.amount_minor and message.uetr not in self.direct_uetrs
            ]
            total_minor = sum(credit.amount_minor for credit in incoming)
            return incoming if total_minor + self.held_back_minor[bank.name] == paid_minor else []

        return wait_until(list_credits, f"{bank.name} did not receive what was paid to it")

    def check_banks(self) -> None:
        self.console.begin_chapter("Back up and check both banks")
        for bank in self.production.banks:
            self.console.print_command(f"{bank.name}$ tallystick bank backup --to … --keys-to …")
            bank.back_up()
            self.console.print_command(f"{bank.name}$ tallystick bank check")
            self.console.print_output(bank.check())
        self.console.print_success("neither bank has an error")

    def compare_state_roots(self) -> None:
        self.summary["state_roots"] = self.production.consortium.wait_for_same_state()
        self.console.print_success("all four nodes have the same state root")

    def open_wallet(self, name: str) -> BlockingWallet:
        return open_root_wallet(self.production.consortium.parties[name], name)

    def print_command(self, party: str, args: Sequence[str], _output: str) -> None:
        with _PRINTING:
            self.console.print_command(f"{party}$ tallystick {shlex.join(args)}")

    def print_next_steps(self) -> None:
        if not self.options.keep:
            return
        console, production = self.console, self.production
        console.print_heading("The banks are still running")
        for bank in production.banks:
            url, officer = bank.party.get_endpoint(BOOKS)[0], bank.staff["olga"]
            console.print_line(f"{bank.name}  {url}/  sign in with {officer.token_file}")
            console.print_line(f"        root keys' password, stored nowhere: {bank.safe.password}")
        console.print_heading("Try next")
        console.print_command(f"cd {production.bank_a.folder} && tallystick bank check")
        for name, value in production.bank_b.party.variables.items():
            console.print_command(f"export {name}={value}   # for bank-b")
        console.print_heading("Stop them")
        console.print_command(f"kill $(cat {self.folder}/pids)")
        if (server := production.database_server) is not None:
            parent = server.folder.parent
            console.print_command(f"./scripts/services stop postgres --folder {parent}")
