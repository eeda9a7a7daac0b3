"""Draws a text as a QR code (ISO/IEC 18004): for pages, for paper, and in the terminal.

In capital letters a payment request fits the compact alphabet, and any camera reads it from a screen or a sticker.
"""

import io
from pathlib import PurePath
from typing import Final

import segno

PIXELS: Final = 6
"""Of one module, in PNG files."""


def svg(text: str) -> str:
    """The code as an SVG element that stands in a page as it is, and takes the size that the page gives it."""
    out = io.BytesIO()
    _code(text).save(out, kind="svg", xmldecl=False, omitsize=True, nl=False, light="white")
    return out.getvalue().decode()


def png(text: str) -> bytes:
    """The code as a PNG file."""
    out = io.BytesIO()
    _code(text).save(out, kind="png", scale=PIXELS)
    return out.getvalue()


def terminal(text: str) -> str:
    """The code as lines of half blocks, for a terminal of 80 columns."""
    out = io.StringIO()
    _code(text).terminal(out, compact=True)
    return out.getvalue()


def as_file(text: str, name: PurePath) -> bytes | None:
    """The content of a file with this name: a picture for `.svg` and `.png`, the text for `.txt`. None for other endings."""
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
