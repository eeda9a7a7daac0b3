"""The SDK follows the cursor of `/v1/waiting` to the last page."""

from types import SimpleNamespace

import msgspec
import pytest

from tallystick.wallet.errors import Untrusted
from tallystick.wallet.history.books_http import BooksQueries


class Pages(BooksQueries):
    """Serves one case per page. `cursors` maps `after` to the page's `next`."""

    def __init__(self, cursors):
        self._checker = SimpleNamespace(height=0)
        self._cursors = cursors

    async def _get(self, path, filters, shape, reached=0):
        after = filters.get("after")
        payer = {"account": "11" * 20, "participant": 1, "bank": "Alder"}
        case = {"payment": {"id": "22" * 32, "payer": payer, "reference": after}, "digest": "33"}
        return msgspec.convert({"cases": [case], "next": self._cursors[after]}, shape)


async def test_all_pages_are_read():
    found = await Pages({None: "9-1", "9-1": "10-0", "10-0": None}).cases(reached=5)
    assert [each.payment.reference for each in found] == [None, "9-1", "10-0"]


async def test_a_cursor_that_does_not_advance_is_an_error():
    with pytest.raises(Untrusted, match="does not advance"):
        await Pages({None: "9-1", "9-1": "9-1"}).cases(reached=0)
