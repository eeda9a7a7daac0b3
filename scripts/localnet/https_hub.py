"""Plays a payment hub that uses only HTTPS, and turns to another gateway if one fails."""

import json
import math
import threading
import time
from collections.abc import Callable, Iterator
from http import HTTPStatus
from itertools import count
from typing import Final, NamedTuple

from lxml import etree

from localnet.consortium import HOST
from localnet.errors import ScriptError
from localnet.hub_messages import Order
from localnet.network import BOOKS
from localnet.payment_hub import Message
from localnet.production_bank import ProductionBank
from tallystick.deploy.bank.layout import HUB_TOKEN
from tallystick.network.transport.https_client import HttpsClient, pinned_tls_context

PATH: Final = "/v1/iso20022"
RESEND_AFTER_S: Final = 2.0
"""How long a gateway may be silent. The time doubles after each timeout of the same request."""
RESEND_AFTER_S_MAX: Final = 60.0
RESEND_AFTER_S_PER_MB: Final = 15.0
AVOID_S: Final = 10.0
"""How long a gateway that has failed is used only if no other works."""
RETRY_DELAY_S: Final = 0.25


class Event(NamedTuple):
    """What a hub learns from one message."""

    bic: str
    id: str
    """The message's id in the outbox, or "" if it was the response to a request."""
    kind: str
    uetr: str
    code: str = ""
    """A payment's status and reason, or a recall's status."""
    amount_minor: int = 0
    """The amount of an incoming payment, or of a booked entry, which is negative for a debit."""
    about: str = ""
    """The message type that a status report is about: pacs.008 or pacs.004."""


class HttpsHub:
    """One bank's hub. `on_event` is called from any thread, also for repeated messages."""

    def __init__(
        self, bank: ProductionBank, on_event: Callable[[Event], None], stop: threading.Event
    ) -> None:
        self.bic = bank.bic
        self.failure_times_s: list[float] = []
        """When each request failed or timed out."""
        self.on_content: Callable[[str, bytes], None] = lambda _id, _content: None
        """Gets each outbox message before it is acknowledged, and each response with the id ""."""
        self._on_event, self._stop = on_event, stop
        self._context = pinned_tls_context(bank.party.get_endpoint(BOOKS)[1])
        self._token = bank.party.token(HUB_TOKEN)
        self._failed_s = dict.fromkeys(bank.hub_ports, -math.inf)
        self._turns = count()

    def submit(self, text: str, resends: bool = True, port: int = 0) -> bool:
        """POST messages, first to `port` if given, and return whether a gateway confirmed them."""
        return self.post(text, resends, port) is not None

    def post(self, text: str, resends: bool = True, port: int = 0) -> bytes | None:
        """Like `submit`, but return the response's body, or None if there was no response."""
        body = self._request("POST", "", text.encode(), resends, port)
        if body:
            self._receive("", body)
        return body

    def request_status(self, order: Order) -> bool:
        """Get the status of a payment or return, and return whether the gateway has stored it."""
        message_type = order.message_type[:8]
        body = self._request("GET", f"/{order.uetr}?type={message_type}")
        events = list(read_events(self.bic, "", body)) if body else []
        # A PDNG that quotes no message can also mean that the gateway cannot search now.
        if not body or (events[0].code == "PDNG" and b"<OrgnlMsgId>NOTPROVIDED<" in body):
            return False
        for event in events:
            self._on_event(event._replace(about=event.about or message_type))
        return True

    def consume_outbox(self) -> None:
        """Fetch and acknowledge messages until stopped."""
        while body := self._request("GET", "/outbox?wait=1&limit=200"):
            messages = json.loads(body)["messages"]
            for message in messages:
                self._receive(message["id"], message["document"].encode())
            if ids := [message["id"] for message in messages]:
                self._request("POST", "/outbox/ack", json.dumps({"ids": ids}).encode())

    def _receive(self, id_: str, content: bytes) -> None:
        for event in read_events(self.bic, id_, content):
            self._on_event(event)
        self.on_content(id_, content)

    def _request(
        self, method: str, path: str, body: bytes = b"", resends: bool = True, port: int = 0
    ) -> bytes | None:
        """Return the response's body, which is empty for 404, or None if there was no response."""
        timeout_s = RESEND_AFTER_S + RESEND_AFTER_S_PER_MB * len(body) / 1e6
        headers = {"Content-Type": "application/json" if path else "application/xml"}
        while not self._stop.is_set():
            port = port or self._select_port()
            client = HttpsClient(HOST, port, self._context, timeout_s, self._token)
            try:
                status, response = client.request(method, PATH + path, body or None, headers)
            except TimeoutError:
                timeout_s = min(2 * timeout_s, RESEND_AFTER_S_MAX)
            except OSError:
                pass
            else:
                if status in (HTTPStatus.OK, HTTPStatus.NOT_FOUND):
                    return response if status == HTTPStatus.OK else b""
                if status != HTTPStatus.SERVICE_UNAVAILABLE:
                    raise ScriptError(f"{self.bic}: HTTP {status} for {path}: {response[:900]!r}")
            self._failed_s[port], port = time.monotonic(), 0
            self.failure_times_s.append(time.monotonic())
            if not resends:
                break
            if not self._list_working_ports():
                time.sleep(RETRY_DELAY_S)  # the simulated hub's own backoff
        return None

    def _list_working_ports(self) -> list[int]:
        recent_s = time.monotonic() - AVOID_S
        return [port for port, failed_s in self._failed_s.items() if failed_s < recent_s]

    def _select_port(self) -> int:
        ports = self._list_working_ports() or [min(self._failed_s, key=self._failed_s.__getitem__)]
        return ports[next(self._turns) % len(ports)]


def read_events(bic: str, id_: str, content: bytes) -> Iterator[Event]:
    """Yield an event for each document, or for each entry of a notification."""
    for document in etree.fromstring(content).iter("{*}Document"):
        message = Message(etree.tostring(document))
        event = Event(bic, id_, message.kind, message.uetr, "", message.amount_minor)
        if message.kind == "camt.054":
            for uetr, amount_minor in message.bookings:
                yield event._replace(uetr=uetr, amount_minor=amount_minor)
        elif message.kind == "pacs.002":
            about = message.find("OrgnlMsgNmId")[:8].replace("pain.001", "pacs.008")
            yield event._replace(code=" ".join(message.status).strip(), about=about)
        else:
            yield event._replace(code=message.find("Conf") or message.find("RsnDesc"))
