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


def render_svg(text: str) -> str:
    """Render `text` as a QR code in an inline SVG element that scales to its container."""
    buffer = io.BytesIO()
    _make_qr_code(text).save(
        buffer, kind="svg", xmldecl=False, omitsize=True, nl=False, light="white"
    )
    return buffer.getvalue().decode()


def render_png(text: str) -> bytes:
    buffer = io.BytesIO()
    _make_qr_code(text).save(buffer, kind="png", scale=PIXELS)
    return buffer.getvalue()


def render_for_terminal(text: str) -> str:
    """Render `text` as a QR code of half-block characters for an 80-column terminal."""
    buffer = io.StringIO()
    _make_qr_code(text).terminal(buffer, compact=True)
    return buffer.getvalue()


def encode_for_file(text: str, path: PurePath) -> bytes | None:
    """Encode `text` according to the extension of `path`: a QR code for `.svg` and `.png`, or plain
    text for `.txt`. Return None for other extensions.
    """
    match path.suffix.lower():
        case ".svg":
            return render_svg(text).encode()
        case ".png":
            return render_png(text)
        case ".txt":
            return text.encode() + b"\n"
    return None


def _make_qr_code(text: str) -> segno.QRCode:
    return segno.make(text, error="l", micro=False)
