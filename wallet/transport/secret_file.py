"""Reads files that contain a single secret, such as a password or a token."""

from pathlib import Path
from typing import Final

from tallystick.wallet.tabular.text_encoding import decode_secret
from tallystick.wallet.transport.network_file import read_size_limited_file

SECRET_BYTES_MAX: Final = 16 * 1024
"""Maximum size of a secret file. A token has a few hundred bytes."""


def read_secret_text(path: Path | str, bytes_max: int = SECRET_BYTES_MAX) -> str:
    """Return the first line of a secret file, regardless of its encoding and line ending. Raise
    `BadFile` if it cannot be read.
    """
    return decode_secret(read_size_limited_file(Path(path), bytes_max))
