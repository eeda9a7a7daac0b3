"""Plays a bank's payment hub: it writes messages to the gateway's `in` folder, and collects what
the gateway writes. It knows nothing of the ledger, and parses messages without Tallystick's code.
"""

import random
import threading
import uuid
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from datetime import UTC, date, datetime
from decimal import Decimal
from pathlib import Path
from typing import Any, Final, NamedTuple, TypeVar

from lxml import etree

from localnet import hub_messages
from localnet.errors import ScriptError
from localnet.gateway import hand_in
from localnet.hub_messages import NAMESPACE, RETURN, Customer, Order
from localnet.waiting import wait_until
from tallystick.hub import build_report_request

T = TypeVar("T")

FINAL_STATUSES: Final = ("ACSC", "RJCT")
_FOLDERS: Final = ("out", "received", "credited", "booked", "offers")
_NAMES: Final = ("Émile Blanc", "Lucía Duarte", "Marek Čapek", "Pia Ehrlich", "Tomás Herrera")


class RequestRefused(ScriptError):
    """The gateway answered a message with an admi.002."""

    def __init__(self, message_id: str, code: str, text: str) -> None:
        super().__init__(f"the gateway refused {message_id} with {code}: {text}")
        self.code = code


class Status(NamedTuple):
    """The codes of a pacs.002."""

    code: str
    reason: str = ""


class Booking(NamedTuple):
    """A booked entry. The UETR is empty unless a message ordered the payment."""

    uetr: str
    amount_minor: int
    """Negative for a debit."""


class Report(NamedTuple):
    """The booked balances and entries of a camt.052 or camt.053."""

    opening_minor: int
    closing_minor: int
    entries: list[Booking]


class Message:
    """A file that the gateway wrote."""

    def __init__(self, content: bytes) -> None:
        self.content = content
        self.document = next(etree.fromstring(content).iter("{*}Document"))
        self.kind: str = etree.QName(self.document).namespace.removeprefix(NAMESPACE)[:8]
        """The message type without its version, such as pacs.002."""
        self.uetr = self.find("OrgnlUETR") or self.find("UETR")

    def find(self, path: str) -> str:
        """Return the text of the first element at a path such as `Dbtr/Nm`, or ""."""
        return _find_text(self.document, path)

    @property
    def status(self) -> Status:
        """The codes. Blocked funds are BLCK, as the previous release's gateways report them."""
        reason = self.find("StsRsnInf/Rsn/Cd") or self.find("StsRsnInf/Rsn/Prtry")
        status = Status(self.find("TxSts"), reason)
        return Status("BLCK") if status == ("PDNG", "BLOCKED") else status

    @property
    def amount_minor(self) -> int:
        """The amount of a payment or return, and 0 for any other message."""
        amount = self.find("RtrdIntrBkSttlmAmt") or self.find("IntrBkSttlmAmt")
        return _parse_minor(amount) if self.kind in ("pacs.008", "pacs.009", "pacs.004") else 0

    @property
    def bookings(self) -> list[Booking]:
        return [
            Booking(_find_text(entry, "UETR"), read_signed_amount(entry))
            for entry in self.document.iter("{*}Ntry")
            if _find_text(entry, "Sts/Cd") == "BOOK"
        ]


@dataclass(slots=True)
class PaymentHub:
    """One bank's hub. Each `wait_for` method raises `ScriptError` after `TIMEOUT_S`."""

    bic: str
    folder: Path
    """The gateway's message folder."""
    business_date: date | None = None
    """The value date of all payments. By default, it is the current date."""
    orders: list[Order] = field(default_factory=list)
    """The payments and returns that were sent."""
    _messages: dict[str, dict[str, Message]] = field(
        default_factory=lambda: {folder: {} for folder in _FOLDERS}
    )
    """By folder and file name, because the gateway may deliver a file again."""
    _lock: threading.Lock = field(default_factory=threading.Lock)

    def new_customer(self, name: str = "") -> Customer:
        """Return a customer of this bank with a new IBAN."""
        rng = random.Random()
        return hub_messages.generate_customer(name or rng.choice(_NAMES), self.bic, rng)

    def submit(self, text: str) -> None:
        hand_in(self.folder, f"{uuid.uuid4()}.xml", text.encode())

    def send(self, debtor: Customer, creditor: Customer, amount: str, **fields: Any) -> Order:
        """Send a pacs.008 with a new UETR. `fields` are further fields of `Order`."""
        order = Order(str(uuid.uuid4()), debtor, creditor, _parse_minor(amount), **fields)
        self.orders.append(order)
        self.submit(hub_messages.render_transfer(order, self._get_date()))
        return order

    def pay(
        self, debtor: Customer, creditor: Customer, amount: str, **fields: Any
    ) -> tuple[Order, Status]:
        """Send a pacs.008, and wait for its final status."""
        order = self.send(debtor, creditor, amount, **fields)
        return order, self.wait_for_status(order)

    def send_instant(
        self, debtor: Customer, creditor: Customer, amount: str, age_s: float = 0.0, **fields: Any
    ) -> Order:
        """Send an instant payment that the customer ordered `age_s` ago."""
        time = hub_messages.format_acceptance_time(age_s)
        return self.send(debtor, creditor, amount, acceptance_time=time, **fields)

    def answer_offer(self, order: Order, refusal: str = "") -> None:
        """Wait for the offer of an instant payment, and accept it or refuse it with a code."""
        self.wait_for_message("offers", order.uetr, "pacs.008")
        self.submit(hub_messages.render_offer_answer(order, refusal))

    def wait_for_offer_status(self, order: Order) -> Status:
        """Wait for the first status of an incoming instant payment."""
        return self.wait_for_message("offers", order.uetr, "pacs.002").status

    def send_return(self, original: Order, reason: str = "AC04") -> Order:
        """Return an incoming payment with a pacs.004."""
        order = replace(
            original, debtor=original.creditor, creditor=original.debtor, message_type=RETURN
        )
        self.orders.append(order)
        self.submit(hub_messages.render_return(order, self._get_date(), reason))
        return order

    def recall(self, order: Order) -> str:
        """Send a camt.056, and return the status of the first response."""
        return self._ask(hub_messages.render_recall(order), order, "camt.029").find("Conf")

    def wait_for_resolution(self, order: Order) -> str:
        """Wait for the final response to a recall, and return CNCL or RJCR."""

        def find_code() -> str | None:
            responses = self.find_messages("out", order.uetr, "camt.029")
            codes = (response.find("Conf") for response in responses)
            return next((code for code in codes if code != "PDCR"), None)

        return self._wait(find_code, f"the final response to the recall of {order.uetr}")

    def query_status(self, order: Order) -> Status:
        """Send a pacs.028, and return the response."""
        return self._ask(hub_messages.render_status_request(order), order, "pacs.002").status

    def request_report(self, kind: str, currency: str = "EUR") -> Report:
        """Send a camt.060 for the day's camt.052 or camt.053, and return the report."""
        request = build_report_request(self.bic, kind, self._get_date())
        message_id = request.find("MsgId")
        self.submit(request.xml)

        def find_pages() -> list[Message]:
            self._raise_if_refused(message_id)
            pages = [
                message
                for message in self.find_messages("out", kind=kind)
                if (message.find("OrgnlBizQry/MsgId"), message.find("Acct/Ccy"))
                == (message_id, currency)
            ]
            counts = [int(page.find("PgNb")) for page in pages if page.find("LastPgInd") == "true"]
            return pages if counts == [len(pages)] else []

        pages = sorted(self._wait(find_pages, f"a {kind}"), key=lambda page: int(page.find("PgNb")))
        balances = {
            _find_text(balance, "CdOrPrtry/Cd"): read_signed_amount(balance)
            for page in pages
            for balance in page.document.iter("{*}Bal")
            if not _find_text(balance, "SubTp/Cd")
        }
        entries = [booking for page in pages for booking in page.bookings]
        return Report(balances["OPBD"], balances["CLBD" if kind == "camt.053" else "ITBD"], entries)

    def wait_for_status(self, order: Order, code: str = "") -> Status:
        """Wait for the final status, or for `code`. Raise `ScriptError` if another is final."""

        def find_status() -> Status | None:
            self._raise_if_refused(order.message_id)
            statuses = self.list_statuses(order)
            final = {status for status in statuses if status.code in FINAL_STATUSES}
            expected = next((status for status in statuses if status.code == code), None)
            if len(final) > 1 or (code and final and not expected):
                raise ScriptError(f"payment {order.uetr} has the statuses {statuses}")
            return expected if code else next(iter(final), None)

        return self._wait(find_status, f"{code or 'the final status'} of {order.uetr}")

    def list_statuses(self, order: Order) -> list[Status]:
        return [
            message.status
            for message in self.find_messages("out", order.uetr, "pacs.002")
            if message.find("OrgnlMsgNmId") == order.message_type
        ]

    def wait_for_message(self, folder: str, uetr: str, kind: str) -> Message:
        description = f"a {kind} for {uetr} in {folder}"
        return self._wait(lambda: self.find_messages(folder, uetr, kind), description)[0]

    def wait_for_incoming(self, order: Order) -> Message:
        """Wait for the message of a payment or return that another bank sent."""
        return self.wait_for_message("received", order.uetr, order.message_type[:8])

    def wait_for_booking(self, order: Order) -> Message:
        """Wait for the camt.054 of a payment or return, in either direction."""
        sign = -1 if order.debtor.bic == self.bic else 1
        booking = Booking(order.uetr, sign * order.amount_minor)

        def find_notification() -> Message | None:
            notifications = self.find_messages("booked", order.uetr)
            return next((entry for entry in notifications if booking in entry.bookings), None)

        return self._wait(find_notification, f"a camt.054 for {order.uetr}")

    def find_messages(self, folder: str, uetr: str = "", kind: str = "") -> list[Message]:
        """Collect the new files of a folder such as `out`, and return all that match."""
        with self._lock:
            messages = self._messages[folder]
            paths = (self.folder / folder).glob("[!.]*.xml")
            for path in sorted(paths, key=lambda path: path.stat().st_mtime_ns):
                messages[path.name] = Message(path.read_bytes())
                path.unlink()
            return [
                message
                for message in messages.values()
                if uetr in ("", message.uetr) and kind in ("", message.kind)
            ]

    def _ask(self, request: str, order: Order, response_kind: str) -> Message:
        count = len(self.find_messages("out", order.uetr, response_kind))
        self.submit(request)
        return self._wait(
            lambda: self.find_messages("out", order.uetr, response_kind)[count:],
            f"a {response_kind} for {order.uetr}",
        )[0]

    def _raise_if_refused(self, message_id: str) -> None:
        for message in self.find_messages("out", kind="admi.002"):
            if message.find("RltdRef/Ref") == message_id:
                raise RequestRefused(
                    message_id, message.find("RjctgPtyRsn"), message.find("RsnDesc")
                )

    def _wait(self, find: Callable[[], T | None], description: str) -> T:
        return wait_until(find, f"{self.folder} lacks {description}")

    def _get_date(self) -> date:
        return self.business_date or datetime.now(UTC).date()


def read_signed_amount(element: Any) -> int:
    """Return the amount of a balance or entry in cents, negative for a debit."""
    minor = _parse_minor(element.findtext("{*}Amt"))
    return minor if element.findtext("{*}CdtDbtInd") == "CRDT" else -minor


def _parse_minor(amount: str) -> int:
    return int(Decimal(amount.replace(",", "")) * 100)


def _find_text(element: Any, path: str) -> str:
    return str(element.findtext(".//{*}" + path.replace("/", "/{*}"), ""))
