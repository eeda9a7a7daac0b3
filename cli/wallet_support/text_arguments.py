"""Reads an argument that is either a text, such as a payment request, or a file that holds it."""

import os
from pathlib import Path

from tallystick.wallet.tabular.text_encoding import to_utf8
from tallystick.wallet.transport.network_file import read_size_limited_file

TEXT_FILE_BYTES_MAX = 16_384


def read_text_or_file(text_or_path: str) -> str:
    """Return `text_or_path` if it is a request or credential text, or otherwise the contents of the
    file at that path.
    """
    if not os.path.isfile(text_or_path) and (":" in text_or_path or "%3A" in text_or_path.upper()):  # noqa: PTH113  # never raises
        return text_or_path
    return to_utf8(read_size_limited_file(Path(text_or_path), TEXT_FILE_BYTES_MAX)).decode(
        "utf-8", "replace"
    )
