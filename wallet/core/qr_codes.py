"""Renders text as a QR code (ISO/IEC 18004) for web pages, print and terminals.

Payment requests are uppercase, so they fit the compact alphanumeric mode and are easy to scan from
a screen or sticker.
"""

import io
from pathlib import PurePath
from typing import Final

import segno

PIXELS: Final = 6
"""Size of one QR module in PNG files, in pixels."""


def svg(text: str) -> str:
    """Render `text` as a QR code in an inline SVG element that scales to its container."""
    out = io.BytesIO()
    _code(text).save(out, kind="svg", xmldecl=False, omitsize=True, nl=False, light="white")
    return out.getvalue().decode()


def png(text: str) -> bytes:
    """Render `text` as a QR code in PNG format."""
    out = io.BytesIO()
    _code(text).save(out, kind="png", scale=PIXELS)
    return out.getvalue()


def terminal(text: str) -> str:
    """Render `text` as a QR code of half-block characters for an 80-column terminal."""
    out = io.StringIO()
    _code(text).terminal(out, compact=True)
    return out.getvalue()


def as_file(text: str, name: PurePath) -> bytes | None:
    """Encode `text` according to the extension of `name`: a QR code for `.svg` and `.png`, or plain
    text for `.txt`. Return None for other extensions.
    """
    match name.suffix.lower():
        case ".svg":
            return svg(text).encode()
        case ".png":
            return png(text)
        case ".txt":
            return text.encode() + b"\n"
    return None


def _code(text: str) -> segno.QRCode:
    return segno.make(text, error="l", micro=False)
