"""The certification scenarios. They judge only the hub's requests and its customer's balance."""

import secrets
import time
import uuid
from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace
from decimal import Decimal
from functools import partial
from typing import Final, TypeVar

from tallystick.common.errors import OperationalError
from tallystick.deploy.sandbox.certify import staff
from tallystick.deploy.sandbox.certify.proxy import Fault, FaultProxy, Traffic
from tallystick.deploy.sandbox.layout import Sandbox
from tallystick.deploy.sandbox.trigger_values import LISTED_NAME
from tallystick.hub import (
    Customer,
    HubMessage,
    build_iban,
    build_payment,
    build_recall,
    build_return,
)
from tallystick.hub.samples import CREDITOR, DEBTOR

T = TypeVar("T")

UNKNOWN_CUSTOMER: Final = replace(DEBTOR, name="Petra Lindner", iban="DE62370400440532013001")
LEDGER_CUSTOMER: Final = replace(DEBTOR, name="Alice Weber", iban="DE35370400440532013002")
RETURNED_SHARE: Final = Decimal("0.8")
INSTANT_ATTEMPTS: Final = 3
"""A busy machine can miss an instant payment's deadline through no fault of the hub."""
_TIMEOUT_REASONS: Final = ("AB03", "AB05", "AB06", "AB08")


class HubMistake(Exception):
    """Says what the hub did wrong. A failure of the sandbox is an `OperationalError` instead."""


@dataclass(slots=True)
class Certification:
    """Plays scenarios against the hub that is connected to `proxy`."""

    sandbox: Sandbox
    proxy: FaultProxy
    order_payment: Callable[[Decimal, Customer], None]
    read_balance: Callable[[], Decimal]
    timeout_s: float
    delay_s: float
    amount: Decimal = Decimal(0)
    """Differs for each scenario, so that late messages of another one are not mistaken for it."""
    _opening: Decimal = Decimal(0)
    _balance: Decimal | None = None

    def play(self, name: str) -> None:
        """Play a scenario. Raise `HubMistake` if the hub fails it."""
        self.proxy.traffic = Traffic()
        self.amount = Decimal("11.25") + list(SCENARIOS).index(name)
        opening, self._balance = self._balance, None
        self._opening = self._read_final_balance() if opening is None else opening
        expected = SCENARIOS[name][0](self) * self.amount
        self._balance = self._read_final_balance()
        if len(references := {payment.reference for payment in self._list_payments()}) > 1:
            raise HubMistake(f"it sent one order as several payments: {', '.join(references)}")
        conflicts = {
            report.reference or report.find("ErrLctn")
            for report in self.proxy.traffic.acknowledged
            if report.reason == "AM05"
        }
        if references & conflicts and name != "conflicting-duplicate":
            raise HubMistake("it changed the payment before resending it, and got AM05")
        if (change := self._balance - self._opening) != expected:
            raise HubMistake(f"the balance changed by {change:+.2f} instead of {expected:+.2f}")

    def read_balance_change(self) -> Decimal:
        """Return the change in this scenario so far, once the hub has handled every message."""
        return self._read_final_balance() - self._opening

    def wait_for(
        self, find: Callable[[], Iterable[T]], action: str, is_delivery: bool = False
    ) -> T:
        """Return the first true value that `find` yields. `action` says what the hub must do."""
        started_s = time.monotonic()
        while not self.proxy.traffic.refusals:
            if result := next(filter(None, find()), None):
                return result
            if time.monotonic() - started_s > self.timeout_s:
                self.sandbox.require_running()
                if is_delivery and not self.sandbox.own.connect_hub().fetch(limit=1):
                    raise OperationalError(
                        f"the hub cannot {action}, because the outbox is empty. Stop any hub that "
                        "connects to the gateway directly, and check whether the bank holds the payment"
                    )
                raise HubMistake(f"it did not {action} within {self.timeout_s:g} seconds")
            time.sleep(0.05)
        raise HubMistake(self.proxy.traffic.refusals[0])

    def wait_for_delivery(
        self, payment: HubMessage, kind: str, message_type: str, is_blocked: bool = False
    ) -> HubMessage:
        """Wait until the hub acknowledges a message about a payment. PDNG counts only with
        `is_blocked`, and only if it reports blocked funds.
        """
        return self.wait_for(
            lambda: (
                message
                for message in self.proxy.traffic.acknowledged
                if (message.kind, message.type) == (kind, message_type)
                if message.reference == payment.reference
                if message.status != "PDNG" or (is_blocked and message.reason == "BLOCKED")
            ),
            f"fetch and acknowledge the {message_type} for {payment.reference}",
            is_delivery=True,
        )

    def wait_for_reply(self, payment: HubMessage, *types: str) -> HubMessage:
        """Wait until the hub sends one of these types. A return must be complete, and settle."""
        sent, uetr = self.proxy.traffic.sent, payment.uetr
        reply = self.wait_for(
            lambda: (message for message in sent if message.type in types and message.uetr == uetr),
            f"send a {' or '.join(types)} for {uetr}",
        )
        if reply.type == "pacs.004":
            if reply.amount != self.amount:
                raise HubMistake(f"it returned {reply.amount} instead of {self.amount}")
            self.require_status(reply, "ACSC")
        return reply

    def make_hub_send(self, creditor: Customer) -> HubMessage:
        """Order a payment, and wait until the hub has sent it."""
        self.order_payment(self.amount, creditor)
        payment = self.wait_for(self._list_payments, f"send a pacs.008 of {self.amount} EUR")
        terms = payment.find("DbtrAcct/Id/IBAN"), payment.find("CdtrAcct/Id/IBAN"), payment.currency
        if terms != (DEBTOR.iban, creditor.iban, "EUR"):
            raise HubMistake(f"its pacs.008 has the wrong accounts or currency: {', '.join(terms)}")
        return payment

    def make_hub_pay(self, fault: Fault | None = None, creditor: Customer = CREDITOR) -> HubMessage:
        """Order a payment, and wait until the hub has its final status."""
        traffic = self.proxy.traffic
        if fault:
            traffic.faults[self.amount], traffic.withholds_outbox = fault, True
        payment = self.make_hub_send(creditor)
        if fault == "lose request":
            payment = self.wait_for(lambda: self._list_payments()[1:], "resend the payment")
        elif fault:
            time.sleep(self.delay_s)
        traffic.withholds_outbox = False
        self.require_status(payment, "ACSC" if creditor == CREDITOR else "RJCT")
        return payment

    def send_to_hub(self, message: HubMessage, kind: str = "received") -> HubMessage:
        """Make the other bank send a payment or return, and wait until the hub has it."""
        report = self.sandbox.other.connect_hub().wait_for_status(message)
        if report.status != "ACSC":
            problem = f"the other bank's {message.type} was rejected with {report.reason}"
            raise OperationalError(f"{problem}; run `tallystick sandbox --reset`")
        self.wait_for_delivery(message, kind, message.type)
        if message.type == "pacs.008":
            self.wait_for_delivery(message, "booked", "camt.054")
        return message

    def require_status(self, message: HubMessage, status: str) -> None:
        """Wait for a final status, or with PDNG for the report of blocked funds."""
        report = self.wait_for_delivery(message, "out", "pacs.002", is_blocked=status == "PDNG")
        if report.status != status:
            result = f"{report.status} {report.reason} {report.find('AddtlInf')}".strip(" .")
            raise HubMistake(f"its {message.type} should get {status}, but got {result}")

    def _list_payments(self) -> list[HubMessage]:
        sent, key = self.proxy.traffic.sent, ("pacs.008", self.amount)
        return [message for message in sent if (message.type, message.amount) == key]

    def _read_final_balance(self) -> Decimal:
        client = self.sandbox.own.connect_hub()
        self.wait_for(lambda: [not client.fetch(limit=1)], "acknowledge the whole outbox")
        time.sleep(self.delay_s)
        return self.read_balance()


def _play_payment(run: Certification, fault: Fault | None = None) -> int:
    run.make_hub_pay(fault)
    return -1


def _play_rejection(run: Certification) -> int:
    run.proxy.traffic.repeats_deliveries = True
    run.make_hub_pay(creditor=replace(CREDITOR, bic="NONEFRPP", iban="FR7630006000011234567890189"))
    return 0


def _play_return(run: Certification) -> int:
    run.send_to_hub(build_return(run.make_hub_pay(), "AC04"))
    return 0


def _play_duplicates(run: Certification) -> int:
    payment = run.send_to_hub(build_payment(CREDITOR, DEBTOR, run.amount))
    run.send_to_hub(payment)
    run.send_to_hub(HubMessage(payment.xml.replace(payment.uetr, str(uuid.uuid4()))))
    return 2


def _play_repeated_delivery(run: Certification) -> int:
    run.proxy.traffic.repeats_deliveries = True
    run.send_to_hub(build_payment(CREDITOR, DEBTOR, run.amount))
    return 1


def _play_unknown_account(run: Certification) -> int:
    payment = run.send_to_hub(build_payment(CREDITOR, UNKNOWN_CUSTOMER, run.amount))
    run.wait_for_reply(payment, "pacs.004")
    return 0


def _play_recall(run: Certification) -> int:
    payment = run.send_to_hub(build_payment(CREDITOR, DEBTOR, run.amount))
    run.sandbox.other.connect_hub().send(build_recall(payment))
    if run.wait_for_reply(payment, "pacs.004", "camt.029").type == "pacs.004":
        return 0
    return 1


def _play_offer(run: Certification, creditor: Customer = DEBTOR) -> int:
    for _ in range(INSTANT_ATTEMPTS):
        payment = build_payment(CREDITOR, creditor, run.amount, instant=True)
        report = run.sandbox.other.connect_hub().wait_for_status(payment)
        if report.reason not in _TIMEOUT_REASONS:
            break
    if report.reason == "AB05":
        raise HubMistake("it did not answer the offer within seven seconds")
    if report.reason in (*_TIMEOUT_REASONS, "CNOR"):
        raise OperationalError(f"the sandbox rejects instant payments with {report.reason}")
    is_accepted = run.wait_for_reply(payment, "pacs.002").status != "RJCT"
    if is_accepted:
        run.send_to_hub(payment)
    if is_accepted != (creditor == DEBTOR):
        raise HubMistake(
            f"it {'accepted' if is_accepted else 'refused'} the offer for {creditor.iban}"
        )
    run.wait_for_delivery(payment, "offers", "pacs.002")
    return int(is_accepted)


def _play_blocked_funds(run: Certification) -> int:
    iban = build_iban("FR", f"99998{secrets.randbelow(10**18):018}")  # a cleared one has no hit
    creditor = replace(CREDITOR, name=LISTED_NAME, iban=iban)
    payment = run.make_hub_send(creditor)
    if (name := payment.find("Cdtr/Nm")) != creditor.name:
        raise HubMistake(f"its pacs.008 names the creditor {name} instead of {creditor.name}")
    hit = staff.confirm_hit(run.sandbox.own, creditor)
    try:
        run.require_status(payment, "PDNG")
        change = run.read_balance_change()
    finally:
        staff.release_funds(run.sandbox.own, hit, run.amount)
    run.require_status(payment, "RJCT")
    if change != -run.amount:
        raise HubMistake(
            f"after BLOCKED, the balance had changed by {change:+.2f} instead of {-run.amount:+.2f}"
        )
    return 0


def _play_partial_return(run: Certification) -> Decimal:
    amount = round(RETURNED_SHARE * run.amount, 2)
    run.send_to_hub(build_return(run.make_hub_pay(), "MS02", amount=amount))
    return RETURNED_SHARE - 1


def _play_ledger_credit(run: Certification) -> int:
    staff.register_ledger_customer(run.sandbox, LEDGER_CUSTOMER, "alice")
    credit = run.send_to_hub(build_payment(CREDITOR, LEDGER_CUSTOMER, run.amount), "credited")
    run.make_hub_pay()  # a return that the hub has stored would leave before this payment
    if any((sent.type, sent.uetr) == ("pacs.004", credit.uetr) for sent in run.proxy.traffic.sent):
        raise HubMistake("it returned a payment that is in the customer's own ledger account")
    return -1


SCENARIOS: Final[dict[str, tuple[Callable[[Certification], int | Decimal], str]]] = {
    "payment": (_play_payment, "Send a payment, and debit it once."),
    "rejection": (_play_rejection, "Refund a rejection once, however often it is reported."),
    "pending": (partial(_play_payment, fault="report pending"), "After PDNG, wait for the status."),
    "lost-request": (partial(_play_payment, fault="lose request"), "Resend a payment unchanged."),
    "lost-response": (partial(_play_payment, fault="lose response"), "Do not refund or pay again."),
    "return": (_play_return, "Credit a returned payment to its debtor."),
    "duplicates": (_play_duplicates, "Credit each UETR once, even if all other fields are equal."),
    "repeated-delivery": (_play_repeated_delivery, "Book each outbox id once."),
    "unknown-account": (_play_unknown_account, "Return a payment to an unknown account."),
    "recall": (_play_recall, "Return and debit a recalled payment, or decline the recall."),
    "instant": (_play_offer, "Accept an offer, and credit only the received payment."),
    "instant-refusal": (
        partial(_play_offer, creditor=UNKNOWN_CUSTOMER),
        "Refuse an offer for an unknown account.",
    ),
    "blocked-funds": (
        _play_blocked_funds,
        "After PDNG BLOCKED, keep the debit until RJCT follows.",
    ),
    "conflicting-duplicate": (
        partial(_play_payment, fault="send conflict"),
        "After an admi.002, do not refund or pay again.",
    ),
    "partial-return": (_play_partial_return, "Credit only the amount that was returned."),
    "ledger-credit": (_play_ledger_credit, "Neither book nor return a `credited` payment."),
}
"""Each scenario's rule, after a function that plays it and returns the expected change of the
balance as a multiple of the amount.
"""
