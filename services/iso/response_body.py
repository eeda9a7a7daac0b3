"""Writes ISO 20022 messages as an HTTP response, in the form that the client prefers."""

from collections.abc import AsyncIterator, Sequence
from secrets import token_hex
from typing import Final

from aiohttp import MultipartWriter, hdrs, web

from tallystick.server.http.content_negotiation import choose_media_type
from tallystick.server.http.streaming import stream_chunks

XML: Final = "application/xml"
MULTIPART: Final = "multipart/mixed"
_DECLARATION_END: Final = b"?>\n"
_START: Final = b'<?xml version="1.0" encoding="UTF-8"?>\n<Answers>\n'
_END: Final = b"</Answers>\n"


def build_response(request: web.Request, messages: Sequence[bytes]) -> web.Response:
    """Return one MIME part per message if the client prefers that. Otherwise return XML, in which
    multiple messages are wrapped in an `<Answers>` element.
    """
    if _prefers_parts(request):
        if not messages:  # RFC 2046 requires at least one part
            return web.Response(status=204)
        writer = MultipartWriter("mixed")
        for message in messages:
            writer.append(message, {"Content-Type": XML})
        return web.Response(body=writer)
    if len(messages) == 1:
        return web.Response(body=messages[0], content_type=XML)
    documents = b"".join(map(_strip_declaration, messages))
    return web.Response(body=_START + documents + _END, content_type=XML)


async def stream_response(
    request: web.Request, messages: AsyncIterator[bytes]
) -> web.StreamResponse:
    """Like `build_response`, but read each message only when the client is ready for it."""
    first, second = await anext(messages, None), await anext(messages, None)
    if first is None or second is None:
        return build_response(request, [first] if first else [])
    messages = _prepend([first, second], messages)
    if _prefers_parts(request):
        boundary = token_hex(16)
        content_type, chunks = f"{MULTIPART}; boundary={boundary}", _iter_parts(messages, boundary)
    else:
        content_type, chunks = XML, _iter_documents(messages)
    response = web.StreamResponse(headers={hdrs.CONTENT_TYPE: content_type})
    await stream_chunks(request, response, chunks)
    return response


def _prefers_parts(request: web.Request) -> bool:
    return choose_media_type(request.headers, (XML, MULTIPART)) == MULTIPART


def _strip_declaration(message: bytes) -> bytes:
    return message.partition(_DECLARATION_END)[2]


async def _prepend(head: Sequence[bytes], rest: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
    for message in head:
        yield message
    async for message in rest:
        yield message


async def _iter_documents(messages: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
    yield _START
    async for message in messages:
        yield _strip_declaration(message)
    yield _END


async def _iter_parts(messages: AsyncIterator[bytes], boundary: str) -> AsyncIterator[bytes]:
    async for message in messages:
        headers = f"--{boundary}\r\nContent-Type: {XML}\r\nContent-Length: {len(message)}\r\n\r\n"
        yield headers.encode() + message + b"\r\n"
    yield f"--{boundary}--\r\n".encode()
