"""The canonical binary encoding: strict, size-limited MessagePack arrays, using msgspec.

Every value has exactly one encoding. `Codec.decode` rejects input that is too long, does not match
the type, or differs from the re-encoded value (for example, non-minimal integers).

JSON, maps with arbitrary keys and open-ended types are not used. msgspec follows nesting up to
Python's recursion limit, and some libraries raise that limit (py_ecc to 100,000) so far that a
deeply nested message overflows the C stack. Each type must therefore limit its own depth, which
`tests/tidy/test_codec_depth.py` checks.
"""

from collections.abc import Callable
from types import UnionType
from typing import Generic, TypeVar

import msgspec

from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason

T = TypeVar("T")

_encoder = msgspec.msgpack.Encoder()

_DECODE_ERRORS = (msgspec.DecodeError, RecursionError, UnicodeDecodeError)
"""The exceptions that msgspec raises for input that does not decode to the type."""


class Codec(Generic[T]):
    """An encoder and strict, size-limited decoder for one type or closed union."""

    __slots__ = ("_decode", "bytes_max", "encode")

    def __init__(self, type_: type[T] | UnionType, bytes_max: int) -> None:
        self.bytes_max = bytes_max
        self._decode: Callable[[bytes], T] = msgspec.msgpack.Decoder(type_).decode
        self.encode = _encoder.encode

    def decode(self, data: bytes) -> T:
        """Decode `data`, or raise `Refused` with OVERSIZED, MALFORMED or NON_CANONICAL."""
        if len(data) > self.bytes_max:
            raise Refused(RejectReason.OVERSIZED, bytes=len(data), bytes_max=self.bytes_max)
        try:
            value = self._decode(data)
        except _DECODE_ERRORS as error:
            raise Refused(RejectReason.MALFORMED, str(error)) from None
        if self.encode(value) != data:
            raise Refused(RejectReason.NON_CANONICAL)
        return value

    def decode_trusted(self, data: bytes) -> T:
        """Decode trusted bytes without checking that they are canonical.

        Use this only for bytes that were encoded locally or are covered by a verified Merkle root.
        """
        try:
            return self._decode(data)
        except _DECODE_ERRORS as error:
            raise Refused(RejectReason.MALFORMED, str(error)) from None
