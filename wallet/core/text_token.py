"""Writes a value as one short text that people copy, scan and mail, and reads it back however it arrived.

The text is a scheme, a colon, and base32 (RFC 4648) of the canonical encoding with four bytes of its digest, so that a mistyped or
shortened text is refused. In capital letters it fits the compact alphabet of QR codes.
"""

import base64
import binascii
import re
from itertools import accumulate
from typing import Final, Generic, TypeVar
from urllib.parse import unquote

from tallystick.network.wire.codec import Codec
from tallystick.network.wire.digest import Tag
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason

T = TypeVar("T")

TEXT_LENGTH_MAX: Final = 4_096
"""Characters: ten signatures, the longest reference in four-byte letters, and a link around it need less than 3,000."""
_CHECK_BYTES: Final = 4
_BETWEEN: Final = re.compile(r"[\s>|\u00ad\u200b-\u200f\u2060\ufeff]+")
"""What mail programs, messengers and editors put into a long text, including quotation markers."""
BREAKS_MAX: Final = 256
"""Breaks that are tried as the end of a text; the longest text has fewer lines of 12 characters."""


class ShortText(Generic[T]):
    """How values of one type are written."""

    __slots__ = ("_codec", "_find", "_tag", "scheme", "what")

    def __init__(self, codec: Codec[T], scheme: str, what: str) -> None:
        """`what`: the value's name in messages, such as "a payment request"."""
        self._codec = codec
        self._find = re.compile(rf"{scheme}:([A-Z2-7]+)")
        self._tag = Tag(b"tallystick/short-text")
        self.scheme = scheme
        self.what = what

    def write(self, value: T) -> str:
        """The text, in capital letters."""
        raw = self._codec.encode(value)
        text = base64.b32encode(raw + self._tag.hash(raw)[:_CHECK_BYTES]).decode("ascii")
        return f"{self.scheme}:{text.rstrip('=')}"

    def read(self, text: str) -> T:
        """The value of a text, also inside a link, in small letters, broken into lines or quoted in a mail. `Refused` says what is wrong with it."""
        if len(text) > TEXT_LENGTH_MAX:
            raise Refused(
                RejectReason.OVERSIZED, f"{self.what} has at most {TEXT_LENGTH_MAX} characters"
            )
        pieces = _BETWEEN.split(unquote(text).upper())
        found = self._find.search("".join(pieces))
        if found is None:
            detail = f"this is not {self.what}: it begins with {self.scheme}:"
            raise Refused(RejectReason.BAD_FIELD, detail)
        # Words that follow the text, such as a greeting, have been joined to it. It ends at one of
        # the breaks, and the checksum shows at which.
        begin, end = found.span(1)
        breaks = [each for each in accumulate(map(len, pieces)) if begin < each < end]
        for each in (end, *breaks[:BREAKS_MAX]):
            value = self._value(found[1][: each - begin])
            if value is not None:
                return value
        detail = f"a part of {self.what} is missing or mistyped: copy all of it, or scan it again"
        raise Refused(RejectReason.BAD_FIELD, detail)

    def _value(self, body: str) -> T | None:
        """The value, None if a part of the text is wrong."""
        try:
            joined = base64.b32decode(body + "=" * (-len(body) % 8))
            raw, check = joined[:-_CHECK_BYTES], joined[-_CHECK_BYTES:]
            return self._codec.decode(raw) if self._tag.hash(raw)[:_CHECK_BYTES] == check else None
        except (binascii.Error, Refused):
            return None
