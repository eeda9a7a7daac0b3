"""Reads an exported ledger history from a directory or a web server. The export consists of tiles,
files that each hold part of the Merkle tree of block hashes.

The source need not be trusted, because all tile data is verified.
"""

import http.client
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final
from urllib.parse import SplitResult, urlsplit

from tallystick.network.wire import bounds
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason

HTTP_TIMEOUT_S: Final = 10.0
FILE_BYTES_MAX: Final = bounds.RECEIPT_BYTES_MAX
"""Maximum size of a fetched file. The checkpoint document is the largest; a full entry bundle is
8,704 bytes.
"""


def make_tile_fetcher(location: str) -> Callable[[str], bytes]:
    """Return a function that reads one file of an exported ledger history from the given directory
    or URL.

    The function raises `Refused` if a file is missing or too large, or if the server does not
    respond.
    """
    is_url = location.startswith(("http://", "https://"))
    return partial(_download, urlsplit(location)) if is_url else partial(_read_file, Path(location))


def _read_file(folder: Path, path: str) -> bytes:
    try:
        with (folder / path).open("rb") as file:
            return _check_size(path, file.read(FILE_BYTES_MAX + 1))
    except OSError as error:
        raise Refused(RejectReason.BAD_PROOF, f"{path}: {error.strerror}") from None


def _download(url: SplitResult, path: str) -> bytes:
    connect = http.client.HTTPSConnection if url.scheme == "https" else http.client.HTTPConnection
    connection = connect(url.hostname or "", url.port, timeout=HTTP_TIMEOUT_S)
    try:
        connection.request("GET", f"{url.path.rstrip('/')}/{path}")
        response = connection.getresponse()
        data = response.read(FILE_BYTES_MAX + 1)
    except (OSError, http.client.HTTPException) as error:
        raise Refused(RejectReason.BAD_PROOF, f"{path}: {error}") from None
    finally:
        connection.close()
    if response.status != 200:
        raise Refused(RejectReason.BAD_PROOF, f"{path}: the server returned HTTP {response.status}")
    return _check_size(path, data)


def _check_size(path: str, data: bytes) -> bytes:
    if len(data) > FILE_BYTES_MAX:
        raise Refused(RejectReason.OVERSIZED, f"{path} is larger than {FILE_BYTES_MAX} bytes")
    return data
