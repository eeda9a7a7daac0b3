"""A proxy that has the books service's TLS key and falsifies its responses.

with Liar(url, certificate, key) as liar:
    liar.lie = lambda path, asked, told: told | {"amount_minor": "99999900"}
"""

import asyncio
import ssl
import threading
from collections.abc import Callable, Coroutine
from pathlib import Path
from types import TracebackType
from typing import Any, Self

import aiohttp
import msgspec
from aiohttp import web

Lie = Callable[[str, Any, Any], Any]
"""Maps (path, request, genuine JSON response or event) to the falsified document."""
PASSED_ON = ("Authorization", "Content-Type", "Accept", "Last-Event-ID")


def truth(path: str, asked: Any, told: Any) -> Any:
    return told


class Liar:
    """A proxy that falsifies the books service's responses. It runs in a separate thread while its
    context is open.
    """

    def __init__(self, url: str, certificate: Path, key: Path) -> None:
        self.lie: Lie = truth
        self.faults: list[Exception] = []
        """Exceptions raised by the `lie` function. They keep a test from mistaking a broken lie for
        a detected one.
        """
        self._url = url
        self._trust = ssl.create_default_context(cafile=certificate)
        self._trust.check_hostname = False  # trusting this one certificate is enough
        self._context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self._context.load_cert_chain(certificate, key)
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, daemon=True)

    def __enter__(self) -> Self:
        self._thread.start()
        self.port = self._wait(self._start())
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self._wait(self._runner.cleanup())
        self._wait(self._session.close())
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()
        assert not self.faults, self.faults

    async def _start(self) -> int:
        self._session = aiohttp.ClientSession()
        app = web.Application()
        app.router.add_route("*", "/{path:.*}", self._answer)
        self._runner = web.AppRunner(app, shutdown_timeout=0.1)
        await self._runner.setup()
        await web.TCPSite(self._runner, "127.0.0.1", 0, ssl_context=self._context).start()
        port: int = self._runner.addresses[0][1]
        return port

    async def _answer(self, request: web.Request) -> web.StreamResponse:
        body = await request.read()
        asked = msgspec.json.decode(body) if body else None
        headers = {name: request.headers[name] for name in PASSED_ON if name in request.headers}
        url = self._url + request.path_qs
        async with self._session.request(
            request.method, url, data=body, headers=headers, ssl=self._trust
        ) as answer:
            if answer.content_type == "text/event-stream":
                return await self._stream(request, answer)
            told = await answer.read()
            if answer.content_type == "application/json":
                told = self._lied(request.path, asked, told)
            return web.Response(body=told, status=answer.status, content_type=answer.content_type)

    async def _stream(
        self, request: web.Request, answer: aiohttp.ClientResponse
    ) -> web.StreamResponse:
        response = web.StreamResponse(headers={"Content-Type": "text/event-stream"})
        await response.prepare(request)
        async for line in answer.content:
            if line.startswith(b"data: "):
                event = line.removeprefix(b"data: ")
                line = b"data: %s\n" % self._lied(request.path, None, event)
            await response.write(line)
        return response

    def _lied(self, path: str, asked: Any, told: bytes) -> bytes:
        try:
            return msgspec.json.encode(self.lie(path, asked, msgspec.json.decode(told)))
        except Exception as error:
            self.faults.append(error)
            raise

    def _wait(self, work: Coroutine[Any, Any, Any]) -> Any:
        return asyncio.run_coroutine_threadsafe(work, self._loop).result(120)


def other(value: Any) -> Any:
    """Return a different, plausible value of the same type."""
    match value:
        case bool():
            return not value
        case int():
            return value + 1
        case None:
            return "something"
        case str() if value.startswith("0x") or not value.strip("0123456789abcdef"):
            return value[:-1] + ("1" if value[-1:] != "1" else "2")
        case str():
            return "something else"
        case list():
            return [*value, *value] if value else ["0x01"]
        case dict():
            return changed(value, lies_about(value)[-1])
    raise TypeError(f"no lie about {value!r}")


def lies_about(document: dict[str, Any], path: tuple[str, ...] = ()) -> list[tuple[str, ...]]:
    """Return the path of every scalar in a document. For lists, only the first element is
    included.
    """
    found = []
    for name, value in document.items():
        inner = value[0] if isinstance(value, list) and value else value
        if isinstance(inner, dict):
            found += lies_about(inner, (*path, name))
        else:
            found.append((*path, name))
    return found


def changed(document: Any, path: tuple[str, ...]) -> Any:
    """Return the document with a different value at `path`."""
    if not path:
        return other(document)
    if isinstance(document, list):
        return [changed(document[0], path), *document[1:]]
    return document | {path[0]: changed(document[path[0]], path[1:])}
