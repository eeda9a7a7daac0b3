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

from localnet.waiting import TIMEOUT_S

TamperFunction = Callable[[str, Any, Any], Any]
"""Maps (path, request, genuine JSON response or event) to the falsified document."""
FORWARDED_HEADERS = ("Authorization", "Content-Type", "Accept", "Last-Event-ID")


def leave_unchanged(path: str, request_document: Any, document: Any) -> Any:
    return document


class TamperingProxy:
    """A proxy that falsifies the books service's responses. It runs in a separate thread while its
    context is open.
    """

    def __init__(self, url: str, certificate: Path, key: Path) -> None:
        self.tamper: TamperFunction = leave_unchanged
        self.tamper_errors: list[Exception] = []
        """Exceptions raised by the `lie` function. They keep a test from mistaking a broken lie for
        a detected one.
        """
        self._url = url
        self._client_context = ssl.create_default_context(cafile=certificate)
        self._client_context.check_hostname = False  # trusting this one certificate is enough
        self._server_context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self._server_context.load_cert_chain(certificate, key)
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, daemon=True)

    def __enter__(self) -> Self:
        self._thread.start()
        self.port = self._run_on_loop(self._start())
        return self

    def __exit__(
        self,
        error_type: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self._run_on_loop(self._runner.cleanup())
        self._run_on_loop(self._session.close())
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()
        assert not self.tamper_errors, self.tamper_errors

    async def _start(self) -> int:
        self._session = aiohttp.ClientSession()
        app = web.Application()
        app.router.add_route("*", "/{path:.*}", self._handle_request)
        self._runner = web.AppRunner(app, shutdown_timeout=0.1)
        await self._runner.setup()
        await web.TCPSite(self._runner, "127.0.0.1", 0, ssl_context=self._server_context).start()
        port: int = self._runner.addresses[0][1]
        return port

    async def _handle_request(self, request: web.Request) -> web.StreamResponse:
        body = await request.read()
        request_document = msgspec.json.decode(body) if body else None
        headers = {
            name: request.headers[name] for name in FORWARDED_HEADERS if name in request.headers
        }
        url = self._url + request.path_qs
        async with self._session.request(
            request.method, url, data=body, headers=headers, ssl=self._client_context
        ) as upstream:
            if upstream.content_type == "text/event-stream":
                return await self._relay_stream(request, upstream)
            content = await upstream.read()
            if upstream.content_type == "application/json":
                content = self._tamper_json(request.path, request_document, content)
            return web.Response(
                body=content, status=upstream.status, content_type=upstream.content_type
            )

    async def _relay_stream(
        self, request: web.Request, upstream: aiohttp.ClientResponse
    ) -> web.StreamResponse:
        response = web.StreamResponse(headers={"Content-Type": "text/event-stream"})
        await response.prepare(request)
        async for line in upstream.content:
            if line.startswith(b"data: "):
                event = line.removeprefix(b"data: ")
                line = b"data: %s\n" % self._tamper_json(request.path, None, event)
            await response.write(line)
        return response

    def _tamper_json(self, path: str, request_document: Any, content: bytes) -> bytes:
        try:
            return msgspec.json.encode(
                self.tamper(path, request_document, msgspec.json.decode(content))
            )
        except Exception as error:
            self.tamper_errors.append(error)
            raise

    def _run_on_loop(self, coroutine: Coroutine[Any, Any, Any]) -> Any:
        return asyncio.run_coroutine_threadsafe(coroutine, self._loop).result(TIMEOUT_S)


def falsify_value(value: Any) -> Any:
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
            return falsify_at_path(value, list_scalar_paths(value)[-1])
    raise TypeError(f"no lie about {value!r}")


def list_scalar_paths(
    document: dict[str, Any], path: tuple[str, ...] = ()
) -> list[tuple[str, ...]]:
    """Return the path of every scalar in a document. For lists, only the first element is
    included.
    """
    paths = []
    for name, value in document.items():
        inner = value[0] if isinstance(value, list) and value else value
        if isinstance(inner, dict):
            paths += list_scalar_paths(inner, (*path, name))
        else:
            paths.append((*path, name))
    return paths


def falsify_at_path(document: Any, path: tuple[str, ...]) -> Any:
    """Return the document with a different value at `path`."""
    if not path:
        return falsify_value(document)
    if isinstance(document, list):
        return [falsify_at_path(document[0], path), *document[1:]]
    return document | {path[0]: falsify_at_path(document[path[0]], path[1:])}
