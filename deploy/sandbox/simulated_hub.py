"""The other bank's payment hub. It reaches its gateway over HTTPS, like any other hub.

Its state is one file per message. A response is stored before its cause is acknowledged, so it
survives a restart, and the gateway recognizes one that is sent twice.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from hashlib import sha256
from pathlib import Path
from typing import Final

from tallystick.common.clock import unix_ms
from tallystick.common.errors import OperationalError
from tallystick.common.path_checks import find_paths, path_exists
from tallystick.deploy.bank.setup_context import write_file
from tallystick.deploy.sandbox import trigger_values
from tallystick.deploy.sandbox.layout import Sandbox
from tallystick.hub import (
    GatewayError,
    HubMessage,
    MessageRefused,
    StatusUnknown,
    build_recall_refusal,
    build_return,
)

POLL_INTERVAL_S: Final = 0.1
PAYMENT_TYPES: Final = ("pacs.008", "pacs.009", "pain.001")
ORIGINALS: Final = {
    "pacs.004": "payment that you sent",
    "camt.056": "pacs.008 or pacs.009 from `tallystick sandbox send`",
    "camt.029": "recall that you sent",
}
"""What each of the other types that reach a counterparty refers to."""
_CREDITOR_IBAN: Final = "CdtrAcct/Id/IBAN"


class SimulatedHub:
    """Responds to the user's messages according to the creditor's IBAN."""

    def __init__(self, sandbox: Sandbox, report: Callable[[str], None]) -> None:
        self._client, self._report = sandbox.other.connect_hub(), report
        self._folder = sandbox.other.folder / "hub"

    async def run(self) -> None:
        """Run until cancelled. Sending has its own thread, so that it cannot delay an offer."""

        async def repeat(step: Callable[[], None]) -> None:
            while True:
                with suppress(GatewayError, StatusUnknown):  # the gateway is restarting
                    await asyncio.to_thread(step)
                await asyncio.sleep(POLL_INTERVAL_S)

        await asyncio.gather(repeat(self._receive), repeat(self._send_due_responses))

    def send(self, message: HubMessage) -> list[HubMessage]:
        """Send a message, and keep a payment for a later recall."""
        responses = self._client.send(message)
        if message.type in ("pacs.008", "pacs.009"):
            self._store_original("camt.056", message)
        return responses

    def find_original(self, message_type: str, reference: str) -> HubMessage:
        """Return the message to which one of `message_type` refers, by default the latest."""
        with suppress(FileNotFoundError):
            return HubMessage(self._locate(message_type, reference).read_text("utf-8"))
        raise OperationalError(
            f"a {message_type} refers to a {ORIGINALS[message_type]}, and the other bank has none"
            + (f" with the UETR or TxId {reference}" if reference else "")
        )

    def _locate(self, message_type: str, reference: str) -> Path:
        return self._folder / message_type / f"{sha256(reference.encode()).hexdigest()}.xml"

    def _store_original(self, message_type: str, original: HubMessage) -> None:
        for reference in ("", original.reference):
            write_file(self._locate(message_type, reference), original.xml.encode())

    def _receive(self) -> None:
        messages = self._client.fetch(2, limit=500)
        for message in messages:
            if (message.kind, message.type) == ("offers", "pacs.008"):
                iban = message.find(_CREDITOR_IBAN)
                if iban != trigger_values.SILENT_HUB:
                    is_closed = iban == trigger_values.CLOSED_ACCOUNT
                    self._client.answer_offer(message, "AC04" if is_closed else None)
            elif message.kind == "received" and message.type in PAYMENT_TYPES:
                self._handle_payment(message)
            elif (message.kind, message.type) == ("received", "camt.056"):
                for recall in message.split():
                    self._handle_recall(recall)
        self._client.acknowledge(messages)

    def _handle_payment(self, payment: HubMessage) -> None:
        self._store_original("pacs.004", payment)
        match payment.find(_CREDITOR_IBAN):
            case trigger_values.CLOSED_ACCOUNT:
                self._schedule(build_return(payment, "AC04"))
            case trigger_values.LATER_RETURN:
                self._schedule(build_return(payment, "MS02"), trigger_values.RETURN_DELAY_MS)
        if path_exists(self._locate("camt.029", payment.reference)):  # the recall came first
            self._handle_recall(self.find_original("camt.029", payment.reference))

    def _handle_recall(self, recall: HubMessage) -> None:
        self._store_original("camt.029", recall)
        if path_exists(self._locate("pacs.004", recall.reference)):
            payment = self.find_original("pacs.004", recall.reference)
            if payment.find(_CREDITOR_IBAN) == trigger_values.RECALL_REFUSED:
                self._schedule(build_recall_refusal(recall))
            elif payment.find(_CREDITOR_IBAN) != trigger_values.SILENT_HUB:
                self._schedule(build_return(payment, "FOCR"))

    def _schedule(self, response: HubMessage, delay_ms: int = 0) -> None:
        path = self._locate("due", response.xml)
        write_file(path.with_name(f"{unix_ms() + delay_ms}-{path.name}"), response.xml.encode())

    def _send_due_responses(self) -> None:
        for path in sorted(find_paths(self._folder, "due/[0-9]*.xml")):
            if int(path.name.partition("-")[0]) <= unix_ms():
                try:
                    self._client.send(path.read_bytes())
                except MessageRefused as error:
                    self._report(f"the simulated hub cannot respond: {error.message}")
                path.unlink()
