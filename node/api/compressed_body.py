"""Decompresses a request body. The node's server leaves this to handlers, which take turns."""

import zlib
from typing import Final

from aiohttp import web

from tallystick.network.wire.errors import bad_request_error
from tallystick.server import bounds

COMPRESSED_ENCODINGS: Final = frozenset({"gzip", "deflate"})
_WINDOW_BITS: Final = (32 + zlib.MAX_WBITS, -zlib.MAX_WBITS)
"""With a gzip or zlib header, or without one, as some clients send `deflate`."""


def decompress_body(body: bytes) -> bytes:
    """Return the content of a gzip or deflate stream, which must fit in `BODY_BYTES_MAX`."""
    for window_bits in _WINDOW_BITS:
        decompressor = zlib.decompressobj(window_bits)
        try:
            content = decompressor.decompress(body, bounds.BODY_BYTES_MAX + 1)
        except zlib.error:
            continue
        if len(content) > bounds.BODY_BYTES_MAX:
            raise web.HTTPRequestEntityTooLarge(bounds.BODY_BYTES_MAX, len(content))
        if decompressor.eof and not decompressor.unused_data:
            return content
    raise bad_request_error("the body does not match its Content-Encoding")
