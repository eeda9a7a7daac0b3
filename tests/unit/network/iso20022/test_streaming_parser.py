"""Tests that streaming a file gives the same result as parsing it whole, and that each payment
order is self-contained.
"""

import gc
import weakref
from collections.abc import Iterator

import pytest

from tallystick.network.iso20022 import xml_parser
from tallystick.network.iso20022.errors import Unreadable
from tallystick.network.iso20022.messages import iter_messages, read
from tallystick.network.iso20022.values import Initiation
from tests.unit.network.iso20022.samples import BODIES, ORDER, sample_document, sample_with_header


def iter_chunks(text: str, size: int = 50_000) -> Iterator[bytes]:
    data = text.encode()
    return (data[offset : offset + size] for offset in range(0, len(data), size))


def make_orders_document(count: int) -> str:
    """Return a pain.001 with two batches of `count` payment orders each."""
    text = sample_document("pain.001.001.09").replace(ORDER, "")
    text = text.replace("<NbOfTxs>2</NbOfTxs>", f"<NbOfTxs>{2 * count}</NbOfTxs>")
    text = text.replace("<CtrlSum>41</CtrlSum>", f"<CtrlSum>{41 * count}</CtrlSum>")
    start = text.index("<PmtInf>")
    end = text.index("</PmtInf>")
    batch = text[start:end] + ORDER * count + "</PmtInf>"
    return text[:start] + batch + batch.replace("B-1", "B-2") + text[end + len("</PmtInf>") :]


@pytest.mark.parametrize("name", BODIES)
def test_streaming_matches_whole_file_parse_for_every_type(name: str) -> None:
    text = "<All>" + 3 * sample_with_header(name) + "</All>"
    messages, parts = read([text.encode()]), list(iter_messages(iter_chunks(text)))
    assert [message.content_hash for message in parts if not message.order] == [
        message.content_hash for message in messages
    ]
    assert all(message.header == messages[0].header for message in parts)


def test_each_streamed_order_is_standalone_message() -> None:
    *order_messages, last = iter_messages(iter_chunks(make_orders_document(3)))
    assert [message.order for message in order_messages] == [1, 2, 3, 4, 5, 6]
    assert not last.order
    assert isinstance(last.content, Initiation)
    assert last.content.batches == ()
    for message in order_messages:
        (reparsed,) = read([message.canonical])
        assert not reparsed.faults
        assert (reparsed.canonical, reparsed.content) == (message.canonical, message.content)
    contents = [message.content for message in order_messages]
    assert [
        content.batches[0].batch_id for content in contents if isinstance(content, Initiation)
    ] == [
        "B-1",
        "B-1",
        "B-1",
        "B-2",
        "B-2",
        "B-2",
    ]


def test_wrong_control_sum_is_reported_on_last_part() -> None:
    messages = read([make_orders_document(4).replace("<CtrlSum>164", "<CtrlSum>165").encode()])
    *_, last = iter_messages(
        iter_chunks(make_orders_document(4).replace("<CtrlSum>164", "<CtrlSum>165"))
    )
    assert last.faults
    assert last.faults == messages[0].faults


def test_out_of_order_element_gives_same_error_when_streamed() -> None:
    text = make_orders_document(2).replace("</PmtInf>", "<PmtMtd>TRF</PmtMtd></PmtInf>")
    (message,) = read([text.encode()])
    *_, last = iter_messages(iter_chunks(text))
    assert "out of order" in str(message.faults[0])
    assert last.faults == message.faults


def test_truncated_file_yields_first_orders_then_error(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(xml_parser, "CHUNK_BYTES", 2_000)
    text = make_orders_document(20)
    parts = iter_messages(iter_chunks(text[:-200], 1_000))
    assert next(parts).order == 1
    with pytest.raises(Unreadable, match="truncated"):
        list(parts)


def test_orders_are_yielded_while_file_is_read(monkeypatch: pytest.MonkeyPatch) -> None:
    """Only the orders of one chunk are in memory at a time, regardless of the file size."""
    monkeypatch.setattr(xml_parser, "CHUNK_BYTES", 2_000)
    read_bytes = 0

    def count_chunks() -> Iterator[bytes]:
        nonlocal read_bytes
        for chunk in iter_chunks(make_orders_document(100), 1_000):
            read_bytes += len(chunk)
            yield chunk

    lag_bytes = [
        read_bytes - message.order * len(ORDER)
        for message in iter_messages(count_chunks())
        if message.order
    ]
    assert len(lag_bytes) == 200
    assert max(lag_bytes) < 6_000


def test_parsers_are_freed_without_garbage_collector(monkeypatch: pytest.MonkeyPatch) -> None:
    """A gateway parses each message separately and rarely runs the garbage collector."""
    live_documents = weakref.WeakSet()

    class TrackedDocument(xml_parser._DocumentParser):
        def __init__(self, *args) -> None:
            super().__init__(*args)
            live_documents.add(self)

    monkeypatch.setattr(xml_parser, "_DocumentParser", TrackedDocument)
    gc.disable()
    try:
        assert len(read([(sample_document() * 3).encode()])) == 3
        assert not live_documents
    finally:
        gc.enable()
