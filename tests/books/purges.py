"""Runs a purge where no other process writes."""

from unittest.mock import patch

from tallystick.deploy.bank.record_kinds import KINDS
from tallystick.services.books.people import purge


async def purge_now(books, kinds=KINDS, **options) -> None:
    with patch.object(purge, "WRITER_WAIT_S", 0):
        await purge.purge_traces(books, kinds, **options)
