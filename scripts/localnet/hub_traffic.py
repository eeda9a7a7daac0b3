"""Steady, seeded traffic between the hubs of a production network with a redundant bank."""

import math
import random
import sqlite3
import sys
import threading
import time
import uuid
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from dataclasses import replace
from datetime import UTC, datetime
from decimal import Decimal
from functools import partial
from itertools import cycle, islice, product
from pathlib import Path
from typing import Final, NamedTuple

from localnet import hub_audit, hub_messages
from localnet.consortium import Consortium
from localnet.errors import ScriptError
from localnet.https_hub import Event, HttpsHub
from localnet.hub_audit import PAYMENT, RETURN, HubRecords, Transfer, audit
from localnet.hub_messages import Customer, Order
from localnet.production import OPENING_BALANCE, ProductionNetwork
from localnet.waiting import TIMEOUT_S, wait_until
from tallystick.network.proofs.control_records import Restriction
from tallystick.network.proofs.uetr_ids import parse_uetr_id

MIX: Final = (
    *("payment",) * 3,
    *(hub_audit.ACCEPTED, "once") * 2,
    *("pain.001", "return", "recall", "early recall"),
)
"""The kinds of submission, which take turns. `once` is a payment that the hub never resends."""
AMOUNT_MINOR_MAX: Final = 500
"""Keeps hours of traffic within the gateways' daily signing limits."""
CUSTOMERS: Final = 25
REQUESTS_MAX: Final = 32
"""Open requests above which the steady traffic pauses."""
RESENDS_MAX: Final = 16
"""Concurrent requests while a hub resends."""
AUDIT_INTERVAL_S: Final = 4.0
OPENING_MINOR: Final = int(Decimal(OPENING_BALANCE) * 100)

_PAYMENTS: Final = """
    SELECT id, payer, payee, amount_minor FROM v1_payments
    WHERE status = 'SETTLED' AND payer <> payee
"""
_BALANCE: Final = """
    SELECT coalesce(sum(balance_minor), 0) FROM v1_balances WHERE asset = 'EUR' AND account = '{}'
"""


class Submission(NamedTuple):
    """A request of a hub, as it is resent."""

    text: str
    kind: str
    """The message type under which `HubRecords.list_finished` lists its orders."""
    orders: Sequence[Order]
    sent_s: float


class LedgerState(NamedTuple):
    """What the audit reads from the ledger."""

    payments: list[tuple[Transfer, str]]
    """Each settled payment, with the account that received it."""
    balances_minor: dict[str, int]
    """By account."""
    blocked_minor: list[int]


class HubTraffic:
    """The banks' hubs. Each returns a payment if it is recalled, or if its text asks for that.

    The steady traffic is between the first two banks. A third takes part in the files.
    """

    def __init__(self, network: ProductionNetwork, seed: int) -> None:
        self.network = network
        self.records = HubRecords(screening_bic=network.bank_b.bic)
        self.sent_s: dict[Order, float] = {}
        self.unconfirmed: list[Sequence[Order]] = []
        """The submissions that got no response, are not resent, and are not known to be stored."""
        self.lost_offers: set[str] = set()
        """The UETRs of the offers that the redundant bank may have lost, and must ask about."""
        self.is_paused = False
        self.rounds_max = math.inf
        """How often the steady traffic may go through its kinds. It continues if this is raised."""
        self.round_count = 0
        self._submissions: list[Submission] = []
        self._rng, self._lock = random.Random(seed), threading.RLock()
        self._is_finished, self._is_closed = threading.Event(), threading.Event()
        self.hubs = {b.bic: HttpsHub(b, self.receive, self._is_closed) for b in network.banks}
        self._pair = network.bank_a.bic, network.bank_b.bic
        self._customers = {bic: self._generate_customers(bic) for bic in self.hubs}
        self._payments: dict[str, Order] = {}
        self._returned: set[str] = set()
        self._pool = ThreadPoolExecutor(4 * REQUESTS_MAX)
        self._tasks: list[Future[object]] = []
        self._mix: Sequence[str] = ()
        self._loops: list[Callable[[], None]] = [hub.consume_outbox for hub in self.hubs.values()]
        self._accounts = {bank.settlement_account: bank for bank in network.banks}
        """The ledger accounts that the hubs' payments reach."""

    def start(self, per_s: float, mix: Sequence[str] = MIX) -> None:
        """Start the hubs. Each of the first two makes `per_s` submissions a second."""
        self._mix = mix
        for loop in self._loops:
            self._spawn(loop)
        self._spawn(partial(self._send_steadily, per_s, mix, random.Random(self._rng.random())))

    def close(self) -> None:
        self._is_finished.set()
        self._is_closed.set()
        self._pool.shutdown(wait=False, cancel_futures=True)

    def send_file(self, payer: str, count: int, port: int = 0) -> None:
        """Submit a file of pacs.008 messages or a pain.001, which is resent or not, by chance.

        The redundant bank pays all other banks in one file, so that their answers share a commit.
        """
        payees = islice(cycle(self.list_counterparties(payer)), count)
        orders = [self.generate_order(payer, self._rng, payee=payee) for payee in payees]
        is_initiation, resends = self._rng.random() < 0.5, self._rng.random() < 0.7
        self._spawn(partial(self._submit, orders, is_initiation, resends, port))

    def list_counterparties(self, bic: str) -> list[str]:
        """Return the banks that a bank pays. The redundant bank is a party to every payment."""
        redundant = self.network.bank_b.bic
        return [other for other in self.hubs if other != bic] if bic == redundant else [redundant]

    def send_payments(self, orders: Sequence[Order], port: int = 0) -> None:
        self._spawn(partial(self._submit, orders, False, True, port))

    def send_instant_payments(self) -> None:
        """Send from each bank one that is accepted, one that is refused and one that is ignored."""
        for payer in self.hubs:
            for text in hub_audit.ACCEPTED, hub_audit.REFUSED, hub_audit.IGNORED:
                self.send_payments([self.generate_order(payer, self._rng, text)])

    def count_instant_statuses(self) -> Counter[str]:
        """Count the instant payments by each status other than PDNG that the payer's hub has."""
        uetrs = {order.uetr for order in [*self.sent_s] if order.acceptance_time}
        events = (event for event in [*self.records.events] if event.kind == "pacs.002")
        statuses = {(e.uetr, e.code) for e in events if e.uetr in uetrs and e.code[:4] != "PDNG"}
        return Counter(code for _, code in statuses)

    def has_sent_every_kind(self) -> bool:
        sent = {(order.debtor.bic, order.text) for order in [*self.sent_s]}
        has_sent = all((bic, kind) in sent for bic in self._pair for kind in self._mix)
        return has_sent and "ACSC" in self.count_instant_statuses()

    def list_unfinished(self, orders: Sequence[Order]) -> list[Order]:
        """Return the orders that have no final status, and are not blocked as they should be."""
        records = self.copy_records()
        finished = records.list_finished() | records.list_blocked_orders()
        return [order for order in orders if (order.message_type[:8], order.uetr) not in finished]

    def resend(self, bic: str, since_s: float) -> None:
        """Resend a hub's unfinished messages after a loss of data, with the recalls last.

        For every third submission since `since_s`, the hub also requests the status, and resends
        the payments even if they are finished.
        """

        def send_again(submission: Submission) -> None:
            if submission in sampled and submission.kind == PAYMENT:
                hub.request_status(submission.orders[0])
            hub.submit(submission.text)

        hub, finished = self.hubs[bic], self.copy_records().list_finished()
        own = [item for item in [*self._submissions] if item.orders[0].debtor.bic == bic]
        sampled = [item for item in own if item.sent_s > since_s and item.kind != "camt.029"][::3]
        due = [
            item
            for item in own
            if item in sampled
            or any((item.kind, order.uetr) not in finished for order in item.orders)
        ]
        for kinds in (PAYMENT, RETURN), ("camt.029",):
            group = [item for item in due if item.kind in kinds]
            for start in range(0, len(group), RESENDS_MAX):
                batch = group[start : start + RESENDS_MAX]
                list(self._pool.map(send_again, batch, timeout=3 * TIMEOUT_S))

    def finish(self, review: Callable[[], object] = lambda: None) -> list[str]:
        """Stop sending, and return the discrepancies that remain once nothing changes any more.
        `review` does the staff's work in the meantime.
        """
        self._is_finished.set()
        previous, changed_s = None, time.monotonic()
        while True:
            time.sleep(AUDIT_INTERVAL_S)  # the period in which nothing may change
            review()
            is_idle = self.count_tasks() == len(self._loops)
            self._request_missing_statuses()
            problems = self._audit(self._read_ledger())
            if not is_idle:
                problems.append("unanswered requests: the hubs still resend")
            if (state := (len(self.records.events), len(problems))) != previous:
                previous, changed_s = state, time.monotonic()
            elif not problems or time.monotonic() > changed_s + TIMEOUT_S:
                return problems

    def count_tasks(self) -> int:
        """Return the number of running tasks. Raise the error of any that has failed."""
        with self._lock:
            for task in [task for task in self._tasks if task.done()]:
                self._tasks.remove(task)
                task.result()
            return len(self._tasks)

    def copy_records(self) -> HubRecords:
        with self._lock:
            records = self.records
            return replace(
                records,
                orders=[*records.orders],
                recalls={**records.recalls},
                events={**records.events},
            )

    def list_blocked_amounts(self, asset: str) -> list[int]:
        """Return what the ledger has blocked on the redundant bank's settlement account."""
        bank = self.network.bank_b

        def fetch_blocks() -> list[Restriction]:
            with bank.staff["olga"].open_wallet() as wallet:
                blocks = wallet.controls(bank.settlement_account).restrictions
            return [block for block in blocks if block.asset == asset]

        def fetch_itemized_amounts() -> list[int] | None:
            amounts = bank.fetch_blocked_amounts(asset)
            is_complete = sum(amounts) == sum(block.amount_minor for block in fetch_blocks())
            return amounts if is_complete else None

        blocks = fetch_blocks()
        if not any(block.is_total for block in blocks):
            return [block.amount_minor for block in blocks]
        message = "the books do not explain the ledger's blocked total"
        return wait_until(fetch_itemized_amounts, message, ignoring=(OSError, ScriptError))

    def _request_missing_statuses(self) -> None:
        for orders in list(self.unconfirmed):
            if self.hubs[orders[0].debtor.bic].request_status(orders[0]):
                self.unconfirmed.remove(orders)
                self.records.orders += orders
        for uetr, statuses in self.copy_records().group_offer_statuses().items():
            if not statuses and uetr in self.lost_offers:
                self.lost_offers.remove(uetr)
                request = hub_messages.render_offer_status_request(self._payments[uetr])
                self.hubs[self.network.bank_b.bic].submit(request)

    def _read_ledger(self) -> LedgerState:
        """Read the payments from the other banks' books, and the rest from the nodes."""
        bics = {account: bank.bic for account, bank in self._accounts.items()}
        rows: list[tuple[str, str, str, int]] = []
        for bank in (bank for bank in self.network.banks if bank is not self.network.bank_b):
            uri = f"file:{bank.books_config.with_name('books.sqlite')}?mode=ro"
            with closing(sqlite3.connect(uri, uri=True, timeout=TIMEOUT_S)) as books:
                indexed = books.execute(_PAYMENTS).fetchall()
            rows += (Counter(indexed) - Counter(rows)).elements()  # two banks' books can overlap
        payments = []
        for id_, payer, payee, amount_minor in rows:
            if payer in bics and payee in bics:
                kind, uetr, _ = parse_uetr_id(bytes.fromhex(id_)) or ("", id_, 0)
                payments.append(
                    (Transfer(kind, uetr, bics[payer], bics[payee], amount_minor), payee)
                )
        balances_minor = {
            account: bank.fetch_balance_minor(account=account)
            for account, bank in self._accounts.items()
        }
        return LedgerState(payments, balances_minor, self.list_blocked_amounts("EUR"))

    def _audit(self, ledger: LedgerState) -> list[str]:
        """Compare the hubs' messages, and the books of the redundant bank, with the ledger."""
        balances = {}
        for bank in self.network.banks:
            accounts = [account for account, owner in self._accounts.items() if owner is bank]
            balances[bank.bic] = [sum(ledger.balances_minor[account] for account in accounts)]
            if bank is self.network.bank_b:
                balances[bank.bic].append(sum(map(self._read_indexed_minor, accounts)))
        transfers = [transfer for transfer, _ in ledger.payments]
        return audit(self.copy_records(), transfers, balances, OPENING_MINOR, ledger.blocked_minor)

    def _read_indexed_minor(self, account: str) -> int:
        primary = self.network.cluster.find_primary_server()
        return int(primary.execute_sql(_BALANCE.format(account), "books"))

    def _send_steadily(self, per_s: float, mix: Sequence[str], rng: random.Random) -> None:
        kinds, interval_s = rng.sample(mix, len(mix)), 1 / per_s / len(self._pair)
        while True:
            for kind, payer in product(kinds, self._pair):
                if not self._wait_for_turn(interval_s):
                    return
                count = rng.randint(2, 5) if kind == "pain.001" else 1
                orders = [self.generate_order(payer, rng, kind) for _ in range(count)]
                if kind == "early recall":
                    self._spawn(partial(self.recall, orders[0], True, rng.uniform(0.0, 0.3)))
                self._spawn(partial(self._submit, orders, kind == "pain.001", kind != "once"))
            self.round_count += 1

    def _wait_for_turn(self, interval_s: float) -> bool:
        """Wait until the steady traffic may submit again. Return False if it has finished."""
        while not self._is_finished.wait(interval_s):
            is_busy = sum(not task.done() for task in [*self._tasks]) > REQUESTS_MAX
            if not (self.is_paused or is_busy) and self.round_count < self.rounds_max:
                return True
        return False

    def _submit(
        self, orders: Sequence[Order], is_initiation: bool, resends: bool, port: int = 0
    ) -> None:
        first, today = orders[0], datetime.now(UTC).date()
        if is_initiation:
            text = hub_messages.render_initiation(orders, today)
        elif first.message_type == hub_messages.RETURN:
            text = hub_messages.render_return(first, today, "FOCR")
        else:
            text = "".join(hub_messages.render_transfer(order, today) for order in orders)
        with self._lock:
            self.sent_s |= dict.fromkeys(orders, time.monotonic())
            kind = first.message_type[:8]
            self._submissions.append(Submission(text, kind, orders, time.monotonic()))
        is_confirmed = self._deliver(orders, text, resends, port)
        with self._lock:
            if is_confirmed:
                self.records.orders += orders
            else:
                self.unconfirmed.append(orders)
        if first.text == "recall":
            self.recall(first, False)

    def _deliver(self, orders: Sequence[Order], text: str, resends: bool, port: int) -> bool:
        """Send new orders, and return whether a gateway has stored them or eventually will."""
        return self.hubs[orders[0].debtor.bic].submit(text, resends, port)

    def recall(self, order: Order, is_early: bool, delay_s: float = 0.0) -> None:
        time.sleep(delay_s)
        text = hub_messages.render_recall(order)
        with self._lock:
            self.records.recalls[order.uetr] = is_early
            self._submissions.append(Submission(text, "camt.029", [order], time.monotonic()))
        self.hubs[order.debtor.bic].submit(text)

    def receive(self, event: Event) -> None:
        with self._lock:
            order = self._payments.get(event.uetr)
            if order and order.acceptance_time and event.bic == order.creditor.bic:
                event = self._handle_offer(event, order)
            self.records.events.setdefault(event, time.monotonic())
            if order is None or event.uetr in self._returned:
                return
            if event.kind == "camt.056" or (event.kind, order.text) == (PAYMENT, "return"):
                self._returned.add(event.uetr)
                self._spawn(partial(self._submit, [reverse_order(order)], False, True))

    def _handle_offer(self, event: Event, order: Order) -> Event:
        """Answer an offer. Return it, or its status, under a kind that no other message has."""
        if event.kind == "pacs.002":
            return event._replace(kind=hub_audit.OFFER_STATUS)
        if not event.id.startswith("offers/"):
            return event
        if order.text != hub_audit.IGNORED:
            refusal = hub_audit.REFUSAL if order.text == hub_audit.REFUSED else ""
            answer = hub_messages.render_offer_answer(order, refusal)
            self._spawn(partial(self.hubs[event.bic].submit, answer))
        return event._replace(kind=hub_audit.OFFER)

    def generate_order(
        self, payer: str, rng: random.Random, text: str = "Invoice", payee: str = ""
    ) -> Order:
        payee = payee or self.list_counterparties(payer)[0]
        uetr = str(uuid.UUID(int=rng.getrandbits(128), version=4))
        customers = rng.choice(self._customers[payer]), rng.choice(self._customers[payee])
        order = Order(uetr, *customers, rng.randint(1, AMOUNT_MINOR_MAX), text)
        if text.startswith(hub_audit.ACCEPTED):
            order = replace(order, acceptance_time=hub_messages.format_acceptance_time())
        self._payments[uetr] = order
        return order

    def _generate_customers(self, bic: str) -> list[Customer]:
        names = (f"Pia Ehrlich {number}" for number in range(CUSTOMERS))
        return [hub_messages.generate_customer(name, bic, self._rng) for name in names]

    def _spawn(self, task: Callable[[], object]) -> None:
        with self._lock:
            if not self._is_closed.is_set():
                self._tasks.append(self._pool.submit(task))


def reverse_order(order: Order) -> Order:
    """Return the order that returns a payment."""
    order = replace(order, debtor=order.creditor, creditor=order.debtor)
    return replace(order, message_type=hub_messages.RETURN, text="")


@contextmanager
def run_hubs(
    folder: Path,
    seed: int,
    is_confidential: bool,
    validity_s: int,
    python: str = sys.executable,
    traffic_class: type[HubTraffic] = HubTraffic,
    has_third_bank: bool = False,
) -> Iterator[HubTraffic]:
    """Run a production network with a redundant bank, and yield its hubs, which are not started."""
    # With `keep`, each process has its own session. Linux shares the CPU between sessions, so the
    # nodes, the relays and the hubs would otherwise get one share together on a busy machine.
    network = ProductionNetwork(
        Consortium(folder, keep=True, python=python),
        is_confidential,
        validity_s=validity_s,
        is_redundant=True,
        has_third_bank=has_third_bank,
    )
    with ExitStack() as stack:
        stack.callback(network.stop)
        with ThreadPoolExecutor() as pool:
            database = pool.submit(network.start_database)
            network.found()
        database.result()
        network.start_banks({"deliver_to": "https"})
        if network.fallbacks:
            raise ScriptError("; ".join(network.fallbacks))
        yield stack.enter_context(closing(traffic_class(network, seed)))
