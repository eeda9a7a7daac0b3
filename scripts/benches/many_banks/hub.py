"""Plays the real bank's payment hub over HTTPS, and checks that each payment is reported once."""

import asyncio
import re
from collections.abc import AsyncIterator, Sequence
from contextlib import ExitStack, asynccontextmanager

import aiohttp

from benches.http_connection import HttpConnection
from benches.payment_hubs import ANSWERS_MAX, ConnectionPool, GatewayAddress, build_acceptance
from localnet.errors import ScriptError
from tallystick.network.transport.https_client import pinned_tls_context
from tallystick.services.iso.delivery.outbox import BATCH_MAX

SETTLED, PENDING, REFUSED = "ACSC", "PDNG", "429"
RETRY_S = 1.0
"""The gateway's `Retry-After`."""
_UETR = re.compile("UETR>([0-9a-f-]{36})<")
_STATUS = re.compile("<TxSts>(....)<")


def read_uetr(document: str) -> str:
    return match[1] if (match := _UETR.search(document)) else ""


def _read_status(document: str) -> str:
    return match[1] if (match := _STATUS.search(document)) else ""


@asynccontextmanager
async def open_pool(gateways: Sequence[GatewayAddress], size: int) -> AsyncIterator[ConnectionPool]:
    """Open `size` connections to each gateway, as a load balancer would spread them."""
    loop, pool = asyncio.get_running_loop(), ConnectionPool()
    context = pinned_tls_context(gateways[0].certificate)
    with ExitStack() as stack:
        for gateway in [*gateways] * size:
            transport, connection = await loop.create_connection(
                HttpConnection, "127.0.0.1", gateway.port, ssl=context
            )
            stack.callback(transport.abort)
            # At its limit, a gateway closes the unauthenticated connections first.
            await connection.send(gateway.build_request("GET /v1/iso20022/none"))
            pool.put_nowait((gateway, connection))
        yield pool


class Hub:
    """Posts payments, accepts offers and consumes the outbox."""

    def __init__(self, session: aiohttp.ClientSession) -> None:
        self._session = session
        self._expected: dict[tuple[str, str], asyncio.Future[str]] = {}
        """The statuses of the outbox messages that have not arrived yet, by kind and UETR."""

    async def pay(self, pool: ConnectionPool, message: str) -> str:
        """Post a payment, and return its final status or `REFUSED`."""
        uetr = read_uetr(message)
        final_status = self._expect_message("out", uetr)
        self._expect_message("booked", uetr)
        gateway, connection = await pool.get()
        while connection.transport.is_closing():  # it was idle for too long
            gateway, connection = await pool.get()
        request = gateway.build_request("POST /v1/iso20022", message.encode())
        code, body = await connection.send(request)
        may_be_accepted = code == 503
        while may_be_accepted and code in (429, 503):
            await asyncio.sleep(RETRY_S)
            code, body = await connection.send(request)
        pool.put_nowait((gateway, connection))
        if code == 429:
            del self._expected["out", uetr], self._expected["booked", uetr]
            return REFUSED
        if not (status := _read_status(body.decode())):
            raise ScriptError(f"the gateway returned HTTP {code}: {body[:500]!r}")
        status = await final_status if status == PENDING else status
        if status != SETTLED:
            del self._expected["booked", uetr]
        return status

    def expect_payment(self, uetr: str, is_instant: bool) -> asyncio.Future[list[str]]:
        """Return a future that is done once an incoming payment can be credited."""
        self._expect_message("booked", uetr)
        kinds = ["received", "offers"] if is_instant else ["received"]
        return asyncio.gather(*(self._expect_message(kind, uetr) for kind in kinds))

    async def wait_for_all_messages(self) -> None:
        await asyncio.gather(*self._expected.values())

    async def consume_outbox(
        self, gateway: GatewayAddress, pause_s: float, stopping: asyncio.Event
    ) -> None:
        """Fetch and acknowledge messages, with a pause after each page that is not full."""
        url = f"{gateway.url}/v1/iso20022"
        while not stopping.is_set():
            query = f"{url}/outbox?limit={BATCH_MAX}&claim=60&wait=0.5"
            async with self._session.get(query, raise_for_status=True) as response:
                messages = (await response.json())["messages"]
            offers = []
            for message in messages:
                kind, document = message["kind"], message["document"]
                if kind == "offers" and not _read_status(document):
                    offers.append(read_uetr(document))
                else:
                    self._record_message(kind, read_uetr(document), _read_status(document))
            for start in range(0, len(offers), ANSWERS_MAX):
                await self._post(url, data=build_acceptance(offers[start : start + ANSWERS_MAX]))
            if ids := [message["id"] for message in messages]:
                await self._post(f"{url}/outbox/ack", json={"ids": ids})
            await asyncio.sleep(pause_s if 0 < len(messages) < BATCH_MAX else 0)

    async def _post(self, url: str, data: bytes | None = None, json: object = None) -> None:
        async with self._session.post(url, data=data, json=json, raise_for_status=True) as response:
            await response.read()

    def _expect_message(self, kind: str, uetr: str) -> asyncio.Future[str]:
        return self._expected.setdefault((kind, uetr), asyncio.Future())

    def _record_message(self, kind: str, uetr: str, status: str) -> None:
        if uetr and status != PENDING:  # the entry for the bank's funding has no UETR
            if (future := self._expected.pop((kind, uetr), None)) is None:
                raise ScriptError(f"the payment {uetr} has a second message of the kind {kind}")
            future.set_result(status)
