"""Parses hexadecimal path and query parameters."""

import re

from aiohttp import web

from tallystick.network.wire.errors import Refused, present
from tallystick.network.wire.reason_codes import RejectReason

_HEX = re.compile(r"[0-9a-fA-F]*")


def path_bytes(request: web.Request, name: str, length: int) -> bytes:
    """Return the path's hex parameter, of exactly `length` bytes. Raises `Refused(BAD_REQUEST)` if it is not that."""
    return _bytes_of(
        name, present(request.match_info.get(name), "a route without its parameter"), length
    )


def query_bytes(request: web.Request, name: str, length: int) -> bytes | None:
    """Return the query's hex parameter, or None if it is absent."""
    text = request.query.get(name)
    return None if text is None else _bytes_of(name, text, length)


def _bytes_of(name: str, text: str, length: int) -> bytes:
    digits = text.removeprefix("0x")
    if len(digits) != 2 * length or not _HEX.fullmatch(digits):
        raise Refused(RejectReason.BAD_REQUEST, f"{name} is {length} bytes of hex.")
    return bytes.fromhex(digits)
