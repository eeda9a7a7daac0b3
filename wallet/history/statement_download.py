"""Streams a statement of any length to a file, and replaces the file atomically."""

import os
from collections.abc import AsyncIterator, Sequence
from pathlib import Path
from typing import Final
from urllib.parse import urlencode

from tallystick.common.atomic_files import sync_folder
from tallystick.wallet.errors import BadFile, Unreachable
from tallystick.wallet.history.books_http import NO_BOOKS, NO_BOOKS_HINT
from tallystick.wallet.history.entries import Filters
from tallystick.wallet.history.streaming_response import opened
from tallystick.wallet.transport.endpoints import Timeouts
from tallystick.wallet.transport.network_file import EndpointEntry
from tallystick.wallet.transport.tls import Credentials

KINDS: Final = {".xlsx": "xlsx", ".csv": "csv", ".json": "json", ".jsonl": "jsonl"}
"""Maps file extensions to statement formats."""


async def save(
    books: Sequence[EndpointEntry],
    credentials: Credentials,
    patience: Timeouts,
    path: str,
    filters: Filters,
    file: Path,
) -> int:
    """Download a statement from the books service to `file` and return its size in bytes. The file
    extension selects the format.
    """
    kind = KINDS.get(file.suffix.lower())
    if kind is None:
        raise BadFile(
            f"{file}: a statement's file name must end in one of {', '.join(KINDS)}",
            hint=f"Use {file.with_suffix('.xlsx').name} to open it in a spreadsheet."
            if file.name
            else "Specify a file name.",
        )
    if not books:
        raise BadFile(NO_BOOKS, hint=NO_BOOKS_HINT)
    said = {name: value for name, value in filters.items() if value is not None} | {"format": kind}
    silence: Unreachable | None = None
    for entry in books:
        try:
            async with opened(
                entry, f"{path}?{urlencode(said)}", credentials, patience, {}
            ) as content:
                return await _written(content.iter_any(), file)
        except Unreachable as error:
            silence = error
    raise silence or Unreachable("no books service is configured")


async def _written(pieces: AsyncIterator[bytes], file: Path) -> int:
    part = file.with_name(f".{file.name}.{os.getpid()}.part")
    size = 0
    try:
        with part.open("xb") as target:
            async for piece in pieces:
                size += target.write(piece)
            target.flush()
            os.fsync(target.fileno())
        part.replace(file)
        sync_folder(file.parent)
    finally:
        part.unlink(missing_ok=True)
    return size
