"""A proxy between a hub and its gateway, which records their messages and injects faults.

It adds no credentials, so the gateway authenticates the hub as usual.
"""

import asyncio
import json
import re
import ssl
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from decimal import Decimal
from threading import Thread
from typing import Final, Literal

import aiohttp
from aiohttp import web

from tallystick.deploy.sandbox.founding import HOST
from tallystick.deploy.sandbox.layout import SandboxBank
from tallystick.hub import HubMessage, MessageRefused, build_offer_response
from tallystick.network.iso20022.messages import salvage_messages
from tallystick.network.transport.https_client import pinned_tls_context
from tallystick.server.bounds import BODY_BYTES_MAX

Fault = Literal["lose request", "lose response", "report pending", "send conflict"]
CLAIM_S_MAX: Final = 5
"""A longer claim would hide the messages that the proxy withholds or repeats."""
CONFLICT_ATTEMPTS: Final = 5
"""A conflicting duplicate is pending until its original has settled."""
_HEADERS: Final = ("authorization", "accept", "content-type", "retry-after")


@dataclass(slots=True)
class Traffic:
    """The faults to inject in one scenario, and what the hub has done in it."""

    faults: dict[Decimal, Fault] = field(default_factory=dict)
    """The fault for the next payment of each amount."""
    withholds_outbox: bool = False
    repeats_deliveries: bool = False
    sent: list[HubMessage] = field(default_factory=list)
    acknowledged: list[HubMessage] = field(default_factory=list)
    refusals: list[str] = field(default_factory=list)


class FaultProxy:
    """Serves the gateway's routes on another port, with the gateway's certificate."""

    def __init__(self, bank: SandboxBank) -> None:
        self.traffic = Traffic()
        self.has_fetched = False
        self._bank = bank
        self._client_context = pinned_tls_context(bank.certificate)
        self._delivered: dict[str, HubMessage] = {}
        self._repeated: set[str] = set()

    @contextmanager
    def serve(self, port: int) -> Iterator[str]:
        """Serve in a thread, and yield the proxy's URL."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        context.load_cert_chain(self._bank.certificate, self._bank.certificate.with_suffix(".key"))
        app = web.Application(client_max_size=BODY_BYTES_MAX)
        app.router.add_route("POST", "/v1/iso20022", self._submit)
        app.router.add_route("GET", "/v1/iso20022/outbox", self._fetch)
        app.router.add_route("POST", "/v1/iso20022/outbox/ack", self._acknowledge)
        app.router.add_route("*", "/{path:.*}", self._forward)
        server = web.AppRunner(app, access_log=None, shutdown_timeout=0.1)
        with asyncio.Runner() as runner:
            runner.run(server.setup())
            runner.run(web.TCPSite(server, HOST, port, ssl_context=context).start())
            loop = runner.get_loop()
            thread = Thread(target=loop.run_forever, daemon=True)
            thread.start()
            try:
                yield f"https://{HOST}:{server.addresses[0][1]}"
            finally:
                loop.call_soon_threadsafe(loop.stop)
                thread.join()
                runner.run(server.cleanup())

    async def _submit(self, request: web.Request) -> web.Response:
        traffic, documents = self.traffic, list(salvage_messages([await request.read()]))
        messages = [HubMessage(part.canonical.decode()) for part in documents if part.canonical]
        payment = next((message for message in messages if message.amount in traffic.faults), None)
        fault = traffic.faults.pop(payment.amount) if payment else None
        response = web.Response() if fault == "lose request" else await self._forward(request)
        if payment and fault == "report pending" and response.status == 200:
            report = build_offer_response(payment).xml.replace("<TxSts>ACCP", "<TxSts>PDNG")
            text = re.sub(r"Content-Length: \d+\r\n", "", response.text or "")  # of a MIME part
            response.body = re.sub("<Document.*?</Document>", lambda _: report, text).encode()
        elif payment and fault == "send conflict":
            response = await self._send_conflict(request, payment)
        elif fault and request.transport:
            request.transport.abort()
        traffic.sent += messages
        traffic.refusals += [  # an invalid payment gets RJCT, and no HTTP error
            f"the gateway refused an invalid {part.name}: {part.faults[0]}"
            for part in documents
            if part.faults
        ]
        return response

    async def _send_conflict(self, request: web.Request, payment: HubMessage) -> web.Response:
        """Return the gateway's response to another message with the payment's id."""
        copy = re.sub("<EndToEndId>[^<]*", "<EndToEndId>CONFLICT", payment.xml).encode()
        for _ in range(CONFLICT_ATTEMPTS):
            response = await self._forward(request, copy)
            if "admi.002" in (response.text or ""):
                break
        return response

    async def _fetch(self, request: web.Request) -> web.Response:
        response = await self._forward(request)
        if response.status != 200:
            return response
        self.has_fetched = True
        if self.traffic.withholds_outbox:
            await asyncio.sleep(0.1)
            return web.json_response({"messages": []})
        for entry in json.loads(response.text or "")["messages"]:
            self._delivered[entry["id"]] = HubMessage(entry["document"], entry["id"], entry["kind"])
        return response

    async def _acknowledge(self, request: web.Request) -> web.Response:
        ids, body = set[str](), None
        with suppress(ValueError, KeyError, TypeError):  # the gateway explains a malformed body
            ids = self._delivered.keys() & (await request.json())["ids"]
        if ids and self.traffic.repeats_deliveries:  # lose each message's first acknowledgement
            ids, self._repeated = ids & self._repeated, ids | self._repeated
            body = json.dumps({"ids": list(ids)}).encode()
        response = await self._forward(request, body)
        if response.status == 200:
            self.traffic.acknowledged += [self._delivered[id_] for id_ in ids]
        return response

    async def _forward(self, request: web.Request, body: bytes | None = None) -> web.Response:
        path = request.rel_url
        if "wait" in path.query and not self.has_fetched:  # or the first scenario would wait
            path = path.update_query(wait=0)
        if (claim := path.query.get("claim", "")).isdecimal():
            path = path.update_query(claim=min(int(claim), CLAIM_S_MAX))
        try:
            async with aiohttp.request(
                request.method,
                self._bank.gateway_url + path.raw_path_qs,
                data=body or await request.read() or None,
                headers=[pair for pair in request.headers.items() if pair[0].lower() in _HEADERS],
                ssl=self._client_context,
            ) as response:
                status, content = response.status, await response.read()
        except aiohttp.ClientError:
            return web.Response(status=502, text="The sandbox's gateway does not respond.")
        if status == 422:
            self.traffic.refusals.append(MessageRefused(HubMessage(content.decode())).message)
        elif status in (400, 401, 403):
            self.traffic.refusals.append(f"{request.path} got HTTP {status}: {content.decode()}")
        headers = [pair for pair in response.headers.items() if pair[0].lower() in _HEADERS]
        return web.Response(status=status, body=content, headers=headers)
