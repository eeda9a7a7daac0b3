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
from tallystick.network.wire.errors import Refused, bad_field_error
from tallystick.network.wire.reason_codes import RejectReason

T = TypeVar("T")

TEXT_LENGTH_MAX: Final = 4_096
"""Maximum text length. A link with ten signatures and the longest reference in four-byte characters
needs fewer than 3,000 characters.
"""
_CHECKSUM_BYTES: Final = 4
_BREAK_CHARACTERS: Final = re.compile(r"[\s>|\u00ad\u200b-\u200f\u2060\ufeff]+")
"""Matches the characters that email clients, messengers and editors insert into long text,
including quote markers.
"""
BREAKS_MAX: Final = 256
"""Maximum number of breaks tried as the end of a text. This covers the longest text wrapped at 12
characters per line.
"""


class TextTokenCodec(Generic[T]):
    """Codec between values of one type and their checksummed text form."""

    __slots__ = ("_codec", "_pattern", "_tag", "description", "scheme")

    def __init__(self, codec: Codec[T], scheme: str, label: str) -> None:
        """Create a codec. `label` names the value in errors, such as "a payment request"."""
        self._codec = codec
        self._pattern = re.compile(rf"{scheme}:([A-Z2-7]+)")
        self._tag = Tag(b"tallystick/short-text")
        self.scheme = scheme
        self.description = label

    def write(self, value: T) -> str:
        """Encode `value` as uppercase text."""
        raw = self._codec.encode(value)
        text = base64.b32encode(raw + self._tag.hash(raw)[:_CHECKSUM_BYTES]).decode("ascii")
        return f"{self.scheme}:{text.rstrip('=')}"

    def read(self, text: str) -> T:
        """Decode a value from text. Raises `Refused` if the text is invalid.

        The text may be lowercase, embedded in a link, wrapped across lines or quoted in an email.
        """
        if len(text) > TEXT_LENGTH_MAX:
            raise Refused(
                RejectReason.OVERSIZED,
                f"{self.description} must not be longer than {TEXT_LENGTH_MAX} characters",
            )
        pieces = _BREAK_CHARACTERS.split(unquote(text).upper())
        match = self._pattern.search("".join(pieces))
        if match is None:
            detail = f"this is not {self.description}: it must begin with {self.scheme}:"
            raise bad_field_error(detail)
        # Any trailing words, such as an email sign-off, were joined to the text above. Try each
        # break as the end; the checksum identifies the right one.
        begin, end = match.span(1)
        breaks = [offset for offset in accumulate(map(len, pieces)) if begin < offset < end]
        for break_offset in (end, *breaks[:BREAKS_MAX]):
            value = self._decode_body(match[1][: break_offset - begin])
            if value is not None:
                return value
        detail = (
            f"a part of {self.description} is missing or mistyped: copy all of it, or scan it again"
        )
        raise bad_field_error(detail)

    def _decode_body(self, body: str) -> T | None:
        """Decode a base32 body, or return None if it is malformed or its checksum is wrong."""
        try:
            padding = "=" * (-len(body) % 8)
            data = base64.b32decode(body + padding)
            raw, checksum = data[:-_CHECKSUM_BYTES], data[-_CHECKSUM_BYTES:]
            if self._tag.hash(raw)[:_CHECKSUM_BYTES] != checksum:
                return None
            return self._codec.decode(raw)
        except binascii.Error:
            return None
        except Refused as error:
            if error.reason is RejectReason.NOT_AT_THIS_LEVEL:  # intact, but of a newer version
                raise
            return None
