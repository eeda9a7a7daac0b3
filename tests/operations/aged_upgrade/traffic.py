"""Pays between the two banks' hubs and between two wallets, and records when payments settle."""

import random
import time
from collections import Counter, defaultdict
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from datetime import UTC, datetime
from threading import Event, Lock

from localnet.hub_messages import Customer, Order, format_amount
from localnet.payment_hub import Booking, PaymentHub
from localnet.waiting import TIMEOUT_S, wait_until
from tests.operations.aged_upgrade.previous_network import (
    BICS,
    FUNDS_MINOR,
    HOME,
    PROGRAMS,
    WALLET_PARTIES,
    Network,
)

POLL_INTERVAL_S = 0.1
PAYMENT_INTERVAL_S = 2.0
HISTORY_BATCH = 250


class Traffic:
    """Two payment hubs that exchange files with their gateways, and two wallets."""

    def __init__(self, network: Network, customers: dict[str, list[Customer]]) -> None:
        self.network, self.customers, self._rng = network, customers, random.Random(1)
        today = datetime.now(UTC).date()
        self.hubs = {
            bank: PaymentHub(bic, network.folder / bank / "iso/messages", today)
            for bank, bic in BICS.items()
        }
        self.settled_s: dict[str, dict[str, float]] = {bank: {} for bank in BICS}
        """The time at which each bank's hub first read a payment's `ACSC`, by UETR."""
        self._read_counts, self._lock = Counter(), Lock()

    def send_both_ways(self) -> list[Order]:
        orders = []
        for payer, payee in zip(BICS, reversed(BICS), strict=True):
            debtor, creditor = (self._rng.choice(self.customers[bank]) for bank in (payer, payee))
            amount = format_amount(self._rng.randrange(1, 1_000))
            orders.append(self.hubs[payer].send(debtor, creditor, amount))
        return orders

    def read_statuses(self) -> None:
        with self._lock:
            for bank, hub in self.hubs.items():
                messages = hub.find_messages("out")[self._read_counts[bank] :]
                self._read_counts[bank] += len(messages)
                for message in messages:
                    if message.status.code == "ACSC":
                        self.settled_s[bank].setdefault(message.uetr, time.time())

    def wait_until_settled(self, orders: list[Order]) -> None:
        def list_unsettled_orders() -> list[Order]:
            self.read_statuses()
            settled = self.settled_s.values()
            return [order for order in orders if not any(order.uetr in by for by in settled)]

        def describe_first() -> str:
            order = list_unsettled_orders()[0]
            return f"{order} has {[hub.list_statuses(order) for hub in self.hubs.values()]}"

        wait_until(lambda: not list_unsettled_orders(), describe_first, 3 * TIMEOUT_S)

    def pay_history(self, count: int) -> None:
        """Settle `count` payments as fast as possible, with up to two batches in flight."""
        previous_batch = []
        for start in range(0, count // 2, HISTORY_BATCH):
            pair_count = min(HISTORY_BATCH, count // 2 - start)
            batch = [order for _ in range(pair_count) for order in self.send_both_ways()]
            self.wait_until_settled(previous_batch)
            previous_batch = batch
        self.wait_until_settled(previous_batch)

    @contextmanager
    def keep_paying(self) -> Iterator[None]:
        """Send a payment each way at a fixed rate, whether or not earlier ones have settled."""
        stop = Event()

        def pay() -> None:
            due_s = 0.0
            while not stop.wait(POLL_INTERVAL_S):
                self.read_statuses()
                if time.monotonic() >= due_s:
                    due_s = time.monotonic() + PAYMENT_INTERVAL_S - POLL_INTERVAL_S / 2
                    self.send_both_ways()

        with ThreadPoolExecutor(1) as pool:
            payments = pool.submit(pay)
            try:
                yield
            finally:
                stop.set()
                payments.result()

    def start_wallet(self, party: str, venv: str) -> None:
        """Start paying the other wallet with the SDK of one release."""
        (payee,) = set(WALLET_PARTIES) - {party}
        self.network.run(
            f"systemd-run --unit=wallet-{party} -p StandardOutput=append:{HOME}/{party}.times "
            f"{venv}/bin/python {PROGRAMS}/transfer_loop.py {HOME}/{party} "
            f"{self.network.read_root_account(payee)}"
        )
        count = len(self.list_transfer_times_s(party))
        wait_until(lambda: self.list_transfer_times_s(party)[count:], f"{party} does not pay")

    def stop_wallet(self, party: str) -> None:
        self.network.run(f"systemctl stop wallet-{party}")

    def list_transfer_times_s(self, party: str) -> list[float]:
        file = self.network.folder / f"{party}.times"
        return list(map(float, file.read_text().split())) if file.exists() else []

    def audit_payments(self) -> None:
        """Check that each payment was reported, delivered, booked and paid exactly once."""
        for bank, other in zip(BICS, reversed(BICS), strict=True):
            self.wait_until_settled(self.hubs[bank].orders)
            _audit_hub(self.hubs[bank], self.hubs[other].orders)
        sent_minor = {
            bank: sum(order.amount_minor for order in hub.orders) for bank, hub in self.hubs.items()
        } | {party: len(self.list_transfer_times_s(party)) for party in WALLET_PARTIES}
        for pair, read_account in (
            (tuple(BICS), self.network.read_settlement_account),
            (WALLET_PARTIES, self.network.read_root_account),
        ):
            for party, other in (pair, pair[::-1]):
                options = f"--network {party} --as {party}"
                account = self.network.run(
                    f"tallystick account show {read_account(party)} {options}"
                )
                balance = format_amount(FUNDS_MINOR - sent_minor[party] + sent_minor[other])
                assert balance in account.replace(",", ""), f"{party} lacks {balance}: {account}"


def _audit_hub(hub: PaymentHub, incoming: list[Order]) -> None:
    bookings = Counter(Booking(order.uetr, -order.amount_minor) for order in hub.orders)
    bookings.update(Booking(order.uetr, order.amount_minor) for order in incoming)

    def count_bookings() -> Counter:
        notifications = hub.find_messages("booked")
        return Counter(entry for file in notifications for entry in file.bookings if entry.uetr)

    wait_until(lambda: count_bookings() >= bookings, lambda: bookings - count_bookings())
    assert count_bookings() == bookings
    wait_until(lambda: len(hub.find_messages("received")) >= len(incoming), "a message is missing")
    received = Counter(message.uetr for message in hub.find_messages("received"))
    assert received == Counter(order.uetr for order in incoming)
    outcomes = defaultdict(set)
    for report in hub.find_messages("out"):
        if report.status.code != "PDNG":
            outcomes[report.uetr].add((report.status.code, report.find("ClrSysRef")))
    assert outcomes.keys() == {order.uetr for order in hub.orders}
    assert [outcome for outcome in outcomes.values() if len(outcome) > 1] == []
