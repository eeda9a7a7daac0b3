"""A simulated bank that pays and uses every feature of the books service, for fault injection
tests.
"""

import asyncio
import json
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field

import aiohttp
from aiohttp import web

from localnet.waiting import wait_until_async
from tallystick.network.transport.https_client import pinned_tls_context
from tallystick.services.books.api.etag_responses import HEIGHT_HEADER
from tallystick.testing import RunningNetwork
from tallystick.wallet.core.outcomes import Settled

PAUSE_S = 0.25


@dataclass
class Bank:
    """Pays continuously, uploads a reference for each payment, reads its own writes, and consumes a
    stream and a webhook.
    """

    network: RunningNetwork
    certificate: ssl.SSLContext
    """The TLS context of the bank's webhook server."""
    paid: dict[str, int] = field(default_factory=dict)
    """Maps each payment id to its height, in ledger order."""
    confirmed: set[str] = field(default_factory=set)
    """Ids whose references the books service has acknowledged."""
    streamed_ids: list[str] = field(default_factory=list)
    """Ids received from the stream."""
    told: list[str] = field(default_factory=list)
    """Ids received by the webhook."""
    stale_reads: list[tuple[int, int]] = field(default_factory=list)
    """(requested height, response height) for each response that was too stale."""
    stopping: bool = False

    async def run(self) -> None:
        certificate = self.network.folder / "books" / "keys" / "tls.crt"
        async with (
            self._run_webhook_server() as webhook_url,
            aiohttp.ClientSession(
                self.network.file.books[0].url,
                headers={"Authorization": f"Bearer {self.network.token('bank-a')}"},
                connector=aiohttp.TCPConnector(ssl=pinned_tls_context(certificate)),
                timeout=aiohttp.ClientTimeout(total=None),
            ) as books,
        ):
            async with books.post(
                "/v1/webhooks", json={"url": webhook_url, "after": "0-0"}
            ) as response:
                assert response.status == 200, await response.text()
            stream_task = asyncio.create_task(self._consume_stream(books))
            pay_task = asyncio.create_task(self._pay_continuously())
            await asyncio.gather(
                pay_task, self._upload_references(books, pay_task), self._ask(books)
            )
            await wait_until_async(lambda: len(self.streamed_ids) >= len(self.paid))
            await wait_until_async(lambda: set(self.told) >= self.paid.keys())
            stream_task.cancel()

    async def _pay_continuously(self) -> None:
        payee = self.network.account("bank-b")
        async with self.network.wallet("bank-a") as wallet:
            while not self.stopping:
                outcome = await wallet.pay(payee, "0.01", "USD")
                assert isinstance(outcome, Settled)
                self.paid[outcome.reference.id.hex()] = outcome.receipt.block.header.height
                await asyncio.sleep(PAUSE_S)  # paces the load

    async def _upload_references(
        self, books: aiohttp.ClientSession, pay_task: asyncio.Task[None]
    ) -> None:
        """Upload references until all are acknowledged, retrying after every 503."""
        account = self.network.account("bank-a").hex()
        while not pay_task.done() or self.paid.keys() - self.confirmed:
            await asyncio.sleep(PAUSE_S)  # paces the load
            if not (pending_ids := [*(self.paid.keys() - self.confirmed)][:100]):
                continue
            references = [
                {"account": account, "id": id_, "reference": f"Rent {id_}"} for id_ in pending_ids
            ]
            async with books.put("/v1/references", json={"references": references}) as response:
                assert response.status in (200, 503), await response.text()
                if response.status == 200:
                    self.confirmed.update(pending_ids)

    async def _ask(self, books: aiohttp.ClientSession) -> None:
        account = self.network.account("bank-a").hex()
        while not self.stopping:
            min_height = max(self.paid.values(), default=0)
            path = f"/v1/accounts/{account}/balances?min_height={min_height}"
            async with books.get(path) as response:
                assert response.status in (200, 503), await response.text()
                if response.status == 200 and int(response.headers[HEIGHT_HEADER]) < min_height:
                    self.stale_reads.append((min_height, int(response.headers[HEIGHT_HEADER])))
            await asyncio.sleep(PAUSE_S)  # paces the load

    async def _consume_stream(self, books: aiohttp.ClientSession) -> None:
        """Consume the stream over a single connection for the whole test."""
        async with books.get("/v1/stream?from=0") as response:
            async for line in response.content:
                if line.startswith(b"data: ") and (event := json.loads(line[6:])):
                    self.streamed_ids += [event["id"]] if event["moved_minor"] == "-1" else []

    @asynccontextmanager
    async def _run_webhook_server(self) -> AsyncIterator[str]:
        """Run the webhook server and yield its address."""
        app = web.Application()
        app.router.add_post("/paid", self._handle_webhook)
        runner = web.AppRunner(app)
        await runner.setup()
        await web.TCPSite(runner, "127.0.0.1", 0, ssl_context=self.certificate).start()
        try:
            yield f"https://127.0.0.1:{runner.addresses[0][1]}/paid"
        finally:
            await runner.cleanup()

    async def _handle_webhook(self, request: web.Request) -> web.Response:
        event = (await request.json())["data"]
        if event["moved_minor"] == "-1":
            self.told.append(event["id"])
        return web.Response()
