"""A query that times out reports whether the indexer or the database was too slow."""

import asyncio
from types import SimpleNamespace

import pytest

from tallystick.network.wire.errors import Refused
from tallystick.services.books.api import block_waiters


class SlowBooks:
    """A database at height 7 whose queries start but never return."""

    async def run_query(self, work):
        work(SimpleNamespace(as_of=SimpleNamespace(height=7)))
        await asyncio.Event().wait()


@pytest.mark.parametrize(
    ("min_height", "cause"), [(7, "query took longer"), (8, "has not indexed block 8")]
)
async def test_timeout_names_its_cause(monkeypatch, min_height, cause):
    monkeypatch.setattr(block_waiters, "WAIT_S", 0.01)
    with pytest.raises(Refused, match=cause):
        await block_waiters.BlockWatcher(SlowBooks()).run_query_at_height(min_height, repr)
