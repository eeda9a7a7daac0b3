"""Encodes a value as a short text that can be copied, scanned or emailed, and decodes it
tolerantly.

The text is a scheme, a colon, and the base32 (RFC 4648) of the canonical encoding plus a four-byte
checksum, which detects typos and truncation. It is uppercase to fit the compact alphanumeric mode
of QR codes.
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
"""Maximum text length. A link with ten signatures and the longest reference in four-byte characters
needs fewer than 3,000 characters.
"""
_CHECK_BYTES: Final = 4
_BETWEEN: Final = re.compile(r"[\s>|\u00ad\u200b-\u200f\u2060\ufeff]+")
"""Matches the characters that email clients, messengers and editors insert into long text,
including quote markers.
"""
BREAKS_MAX: Final = 256
"""Maximum number of breaks tried as the end of a text. This covers the longest text wrapped at 12
characters per line.
"""


class ShortText(Generic[T]):
    """Codec between values of one type and their checksummed text form."""

    __slots__ = ("_codec", "_find", "_tag", "scheme", "what")

    def __init__(self, codec: Codec[T], scheme: str, what: str) -> None:
        """Create a codec. `what` names the value in error messages, such as "a payment request"."""
        self._codec = codec
        self._find = re.compile(rf"{scheme}:([A-Z2-7]+)")
        self._tag = Tag(b"tallystick/short-text")
        self.scheme = scheme
        self.what = what

    def write(self, value: T) -> str:
        """Encode `value` as uppercase text."""
        raw = self._codec.encode(value)
        text = base64.b32encode(raw + self._tag.hash(raw)[:_CHECK_BYTES]).decode("ascii")
        return f"{self.scheme}:{text.rstrip('=')}"

    def read(self, text: str) -> T:
        """Decode a value from text. Raises `Refused` if the text is invalid.

        The text may be lowercase, embedded in a link, wrapped across lines or quoted in an email.
        """
        if len(text) > TEXT_LENGTH_MAX:
            raise Refused(
                RejectReason.OVERSIZED,
                f"{self.what} must not be longer than {TEXT_LENGTH_MAX} characters",
            )
        pieces = _BETWEEN.split(unquote(text).upper())
        found = self._find.search("".join(pieces))
        if found is None:
            detail = f"this is not {self.what}: it must begin with {self.scheme}:"
            raise Refused(RejectReason.BAD_FIELD, detail)
        # Any trailing words, such as an email sign-off, were joined to the text above. Try each
        # break as the end; the checksum identifies the right one.
        begin, end = found.span(1)
        breaks = [each for each in accumulate(map(len, pieces)) if begin < each < end]
        for each in (end, *breaks[:BREAKS_MAX]):
            value = self._value(found[1][: each - begin])
            if value is not None:
                return value
        detail = f"a part of {self.what} is missing or mistyped: copy all of it, or scan it again"
        raise Refused(RejectReason.BAD_FIELD, detail)

    def _value(self, body: str) -> T | None:
        """Decode a base32 body, or return None if it is malformed or its checksum is wrong."""
        try:
            joined = base64.b32decode(body + "=" * (-len(body) % 8))
            raw, check = joined[:-_CHECK_BYTES], joined[-_CHECK_BYTES:]
            return self._codec.decode(raw) if self._tag.hash(raw)[:_CHECK_BYTES] == check else None
        except binascii.Error:
            return None
        except Refused as refused:
            if refused.reason is RejectReason.NOT_AT_THIS_LEVEL:  # intact, but of a newer version
                raise
            return None
