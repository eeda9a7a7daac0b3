"""The certification scenarios. They judge only the hub's requests and its customer's balance."""

import time
import uuid
from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace
from decimal import Decimal
from functools import partial
from typing import Final, TypeVar

from tallystick.common.errors import OperationalError
from tallystick.deploy.sandbox.certify.proxy import Fault, FaultProxy, Traffic
from tallystick.deploy.sandbox.layout import Sandbox
from tallystick.hub import Customer, HubMessage, build_payment, build_recall, build_return
from tallystick.hub.samples import CREDITOR, DEBTOR

T = TypeVar("T")

UNKNOWN_CUSTOMER: Final = replace(DEBTOR, name="Petra Lindner", iban="DE62370400440532013001")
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
    _balance: Decimal | None = None

    def play(self, name: str) -> None:
        """Play a scenario. Raise `HubMistake` if the hub fails it."""
        self.proxy.traffic = Traffic()
        self.amount = Decimal("11.25") + list(SCENARIOS).index(name)
        opening, self._balance = self._balance, None
        opening = self._read_final_balance() if opening is None else opening
        expected = SCENARIOS[name][0](self) * self.amount
        self._balance = self._read_final_balance()
        if len(references := {payment.reference for payment in self._list_payments()}) > 1:
            raise HubMistake(f"it sent one order as several payments: {', '.join(references)}")
        reports = self.proxy.traffic.acknowledged
        if references & {report.reference for report in reports if report.reason == "AM05"}:
            raise HubMistake("it changed the payment before resending it, and got AM05")
        if (change := self._balance - opening) != expected:
            raise HubMistake(f"the balance changed by {change:+.2f} instead of {expected:+.2f}")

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

    def wait_for_delivery(self, payment: HubMessage, kind: str, message_type: str) -> HubMessage:
        """Wait until the hub acknowledges a message about a payment, other than a PDNG."""
        return self.wait_for(
            lambda: (
                message
                for message in self.proxy.traffic.acknowledged
                if (message.kind, message.type) == (kind, message_type)
                if message.reference == payment.reference and message.status != "PDNG"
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
            self._require_status(reply, "ACSC")
        return reply

    def make_hub_pay(self, fault: Fault | None = None, creditor: Customer = CREDITOR) -> HubMessage:
        """Order a payment, and wait until the hub has its final status."""
        traffic = self.proxy.traffic
        if fault:
            traffic.faults[self.amount], traffic.withholds_outbox = fault, True
        self.order_payment(self.amount, creditor)
        payment = self.wait_for(self._list_payments, f"send a pacs.008 of {self.amount} EUR")
        terms = payment.find("DbtrAcct/Id/IBAN"), payment.find("CdtrAcct/Id/IBAN"), payment.currency
        if terms != (DEBTOR.iban, creditor.iban, "EUR"):
            raise HubMistake(f"its pacs.008 has the wrong accounts or currency: {', '.join(terms)}")
        if fault == "lose request":
            payment = self.wait_for(lambda: self._list_payments()[1:], "resend the payment")
        elif fault:
            time.sleep(self.delay_s)
        traffic.withholds_outbox = False
        self._require_status(payment, "ACSC" if creditor == CREDITOR else "RJCT")
        return payment

    def send_to_hub(self, message: HubMessage) -> HubMessage:
        """Make the other bank send a payment or return, and wait until the hub has it."""
        report = self.sandbox.other.connect_hub().wait_for_status(message)
        if report.status != "ACSC":
            problem = f"the other bank's {message.type} was rejected with {report.reason}"
            raise OperationalError(f"{problem}; run `tallystick sandbox --reset`")
        self.wait_for_delivery(message, "received", message.type)
        if message.type == "pacs.008":
            self.wait_for_delivery(message, "booked", "camt.054")
        return message

    def _require_status(self, message: HubMessage, status: str) -> None:
        report = self.wait_for_delivery(message, "out", "pacs.002")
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


SCENARIOS: Final[dict[str, tuple[Callable[[Certification], int], str]]] = {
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
}
"""Each scenario's rule, after a function that plays it and returns the expected change of the
balance as a multiple of the amount.
"""
