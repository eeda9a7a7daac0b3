"""The SDK follows the cursor of `/v1/waiting` to the last page."""

from types import SimpleNamespace

import msgspec
import pytest

from tallystick.wallet.errors import Untrusted
from tallystick.wallet.history.books_http import BooksQueries


class FakePagedQueries(BooksQueries):
    """Serves one case per page. `cursors` maps `after` to the page's `next`."""

    def __init__(self, cursors):
        self._checker = SimpleNamespace(height=0)
        self._cursors = cursors

    async def _get_json(self, path, filters, shape, reached=0):
        after = filters.get("after")
        payer = {"account": "11" * 20, "participant": 1, "bank": "Alder"}
        case = {"payment": {"id": "22" * 32, "payer": payer, "reference": after}, "digest": "33"}
        return msgspec.convert({"cases": [case], "next": self._cursors[after]}, shape)


async def test_all_pages_are_read():
    cases = await FakePagedQueries({None: "9-1", "9-1": "10-0", "10-0": None}).fetch_held_payments(
        reached=5
    )
    assert [case.payment.reference for case in cases] == [None, "9-1", "10-0"]


async def test_non_advancing_cursor_is_refused():
    with pytest.raises(Untrusted, match="does not advance"):
        await FakePagedQueries({None: "9-1", "9-1": "9-1"}).fetch_held_payments(reached=0)
