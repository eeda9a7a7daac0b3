"""Reads files of evidence whose white space was changed by mail, editors or Windows.

Verifiers accept exactly one text for each proof, so the white space is restored here. Nothing else is changed.
"""

from pathlib import Path
from typing import Final

import msgspec

from tallystick.network.proofs.json_format import document_of
from tallystick.network.wire import bounds
from tallystick.network.wire.errors import Refused
from tallystick.wallet.tabular.text_encoding import utf8_of
from tallystick.wallet.transport.network_file import read_bounded

DEPTH_MAX: Final = 32
"""Objects within objects; a receipt has 7. It bounds the indentation, which a stranger's file could make huge."""


def read_proof(path: Path, bytes_max: int = bounds.RECEIPT_BYTES_MAX) -> bytes:
    """The file's content as it was first written. `BadFile` if it cannot be read or is larger than any proof of its kind."""
    found = read_bounded(path, 2 * bytes_max + 2)  # UTF-16 takes twice the room
    content = utf8_of(found).replace(b"\r\n", b"\n")
    if not content.lstrip().startswith(b"{"):
        return content.rstrip() + b"\n"  # a signed note
    try:
        document = document_of(content)
    except Refused:
        return content  # whoever verifies it says what is wrong
    written = msgspec.json.encode(document)
    if msgspec.json.format(content, indent=-1) != written or not _is_shallow(document, DEPTH_MAX):
        return content
    return msgspec.json.format(written, indent=2) + b"\n"


def _is_shallow(value: object, levels: int) -> bool:
    """Whether nothing lies deeper than so many levels."""
    if isinstance(value, dict):
        value = list(value.values())
    if not isinstance(value, list):
        return True
    return levels > 0 and all(_is_shallow(each, levels - 1) for each in value)
