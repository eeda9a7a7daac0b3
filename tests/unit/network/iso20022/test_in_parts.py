"""Tests that streaming a file gives the same result as parsing it whole, and that each payment
order is self-contained.
"""

import gc
import weakref
from collections.abc import Iterator

import pytest

from tallystick.network.iso20022 import xml_parser
from tallystick.network.iso20022.errors import Unreadable
from tallystick.network.iso20022.messages import read, read_in_parts
from tallystick.network.iso20022.values import Initiation
from tests.unit.network.iso20022.samples import BODIES, ORDER, document, with_header


def in_pieces(text: str, size: int = 50_000) -> Iterator[bytes]:
    data = text.encode()
    return (data[at : at + size] for at in range(0, len(data), size))


def orders(count: int) -> str:
    """Return a pain.001 with two batches of `count` payment orders each."""
    text = document("pain.001.001.09").replace(ORDER, "")
    text = text.replace("<NbOfTxs>2</NbOfTxs>", f"<NbOfTxs>{2 * count}</NbOfTxs>")
    text = text.replace("<CtrlSum>41</CtrlSum>", f"<CtrlSum>{41 * count}</CtrlSum>")
    at = text.index("<PmtInf>")
    end = text.index("</PmtInf>")
    batch = text[at:end] + ORDER * count + "</PmtInf>"
    return text[:at] + batch + batch.replace("B-1", "B-2") + text[end + len("</PmtInf>") :]


@pytest.mark.parametrize("name", BODIES)
def test_each_kind_is_the_same_in_parts_and_as_a_whole(name: str) -> None:
    text = "<All>" + 3 * with_header(name) + "</All>"
    whole, parts = read([text.encode()]), list(read_in_parts(in_pieces(text)))
    assert [each.content_hash for each in parts if not each.order] == [
        each.content_hash for each in whole
    ]
    assert all(each.header == whole[0].header for each in parts)


def test_each_order_is_a_message_that_can_be_read_again_alone() -> None:
    *found, last = read_in_parts(in_pieces(orders(3)))
    assert [each.order for each in found] == [1, 2, 3, 4, 5, 6]
    assert not last.order
    assert isinstance(last.content, Initiation)
    assert last.content.batches == ()
    for each in found:
        (again,) = read([each.canonical])
        assert not again.faults
        assert (again.canonical, again.content) == (each.canonical, each.content)
    contents = [each.content for each in found]
    assert [each.batches[0].batch_id for each in contents if isinstance(each, Initiation)] == [
        "B-1", "B-1", "B-1", "B-2", "B-2", "B-2",
    ]  # fmt: skip


def test_a_wrong_total_is_told_with_the_end_of_the_message() -> None:
    whole = read([orders(4).replace("<CtrlSum>164", "<CtrlSum>165").encode()])
    *_, last = read_in_parts(in_pieces(orders(4).replace("<CtrlSum>164", "<CtrlSum>165")))
    assert last.faults
    assert last.faults == whole[0].faults


def test_an_element_too_late_is_named_alike() -> None:
    text = orders(2).replace("</PmtInf>", "<PmtMtd>TRF</PmtMtd></PmtInf>")
    (whole,) = read([text.encode()])
    *_, last = read_in_parts(in_pieces(text))
    assert "out of order" in str(whole.faults[0])
    assert last.faults == whole.faults


def test_a_file_that_was_cut_short_ends_with_an_error_after_its_first_orders(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(xml_parser, "PIECE_BYTES", 2_000)
    text = orders(20)
    parts = read_in_parts(in_pieces(text[:-200], 1_000))
    assert next(parts).order == 1
    with pytest.raises(Unreadable, match="truncated"):
        list(parts)


def test_orders_are_given_while_the_file_is_read(monkeypatch: pytest.MonkeyPatch) -> None:
    """Only the orders of one chunk are in memory at a time, regardless of the file size."""
    monkeypatch.setattr(xml_parser, "PIECE_BYTES", 2_000)
    read_bytes = 0

    def pieces() -> Iterator[bytes]:
        nonlocal read_bytes
        for piece in in_pieces(orders(100), 1_000):
            read_bytes += len(piece)
            yield piece

    behind = [
        read_bytes - each.order * len(ORDER) for each in read_in_parts(pieces()) if each.order
    ]
    assert len(behind) == 200
    assert max(behind) < 6_000


def test_no_parser_waits_for_the_garbage_collector(monkeypatch: pytest.MonkeyPatch) -> None:
    """A gateway parses each message separately and rarely runs the garbage collector."""
    made = weakref.WeakSet()

    class Watched(xml_parser._Document):
        def __init__(self, *arguments) -> None:
            super().__init__(*arguments)
            made.add(self)

    monkeypatch.setattr(xml_parser, "_Document", Watched)
    gc.disable()
    try:
        assert len(read([(document() * 3).encode()])) == 3
        assert not made
    finally:
        gc.enable()
