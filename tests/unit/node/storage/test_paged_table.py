"""Tests that the C and Python implementations of the paged table apply and reject the same entries
(PEP 399).
"""

from hashlib import sha256

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tallystick.node.storage import paged_table
from tallystick.node.storage.paged_table import PARTS, Pages
from tests.unit.network.wire.twins import in_python

compiled = pytest.mark.skipif(
    not paged_table.COMPILED, reason="there was no C compiler when this was installed"
)

PURE = in_python(paged_table, "tallystick.node.storage._entries")

ALL = b"\x01" * 256
NAMES = st.builds(
    lambda page, part, last: page + part + bytes(16) + last,
    st.sampled_from([b"\x00", b"\x07", b"\xff"]),
    st.sampled_from([b"\x00\x00", b"\x00\x1f", b"\x00\x20", b"\xff\xff"]),
    st.sampled_from([b"a", b"b", b"c"]),
)
ROWS = st.one_of(st.none(), st.binary(max_size=300), NAMES.map(lambda name: name + bytes(4)))
"""Row values. The last variant resembles an encoded entry."""


def joined(rows: list[tuple[bytes, bytes | None]]) -> bytes:
    return b"".join(paged_table.entry_of(name, row) for name, row in rows)


def empty() -> Pages:
    return [[] for _ in range(256)]


@given(
    st.lists(st.tuples(st.lists(st.tuples(NAMES, ROWS), max_size=8), st.sampled_from([ALL, b"\0" + ALL[1:]])), max_size=8),
    NAMES,
)  # fmt: skip
def test_any_history_gives_the_same_parts_and_rows(
    history: list[tuple[list[tuple[bytes, bytes | None]], bytes]], asked: bytes
) -> None:
    pages, twins, model = empty(), empty(), dict[bytes, bytes | None]()
    for rows, wanted in history:
        paged_table.take_in(pages, joined(rows), wanted)
        PURE.take_in(twins, joined(rows), wanted)
        model.update((name, row) for name, row in rows if wanted[name[0]])
        assert pages == twins
        assert paged_table.row_of(pages, asked) == PURE.row_of(twins, asked) == model.get(asked)
    assert {len(page) for page in pages} <= {0, PARTS}
    keys = [b"a" + name for name in [asked, *model, b"\x09" + bytes(19)]]
    there = {b"a" + name: row for name, row in model.items() if row is not None}
    assert paged_table.rows_of(pages, keys) == PURE.rows_of(twins, keys) == there
    held = [row for page in pages for part in page for row in paged_table.rows_in(part)]
    assert sorted(held) == sorted((name, row) for name, row in model.items() if row is not None)


@given(st.lists(st.tuples(NAMES, ROWS), min_size=1, max_size=3), st.integers(1, 400))
def test_a_cut_entry_is_refused(rows: list[tuple[bytes, bytes | None]], lost: int) -> None:
    whole, before = joined(rows), joined(rows[:-1])
    cut = whole[: max(len(before) + 1, len(whole) - lost)]
    for twin in (paged_table, PURE):
        with pytest.raises(ValueError, match="an entry is cut"):
            twin.take_in(empty(), cut, ALL)
        with pytest.raises(ValueError, match="an entry is cut"):
            twin.rows_in(cut)
        assert twin.rows_in(whole) == rows


def test_many_rows_are_found_at_once() -> None:
    """Look up more rows than are prefetched, including some that do not exist."""
    pages, names = empty(), [sha256(b"%d" % number).digest()[:20] for number in range(100)]
    paged_table.take_in(pages, joined([(name, name[:3]) for name in names[::2]]), ALL)
    keys = [b"a" + name for name in names]
    for twin in (paged_table, PURE):
        assert twin.rows_of(pages, keys) == {key: key[1:4] for key in keys[::2]}


@compiled
def test_what_is_no_page_or_name_is_refused() -> None:
    name, entry = bytes(20), joined([(bytes(20), b"row")])
    for page in ([b""], [1] * PARTS, ()):
        with pytest.raises((ValueError, TypeError), match=r"a (page|part) is"):
            paged_table.take_in([page, *empty()[1:]], entry, ALL)  # type: ignore[list-item]
    with pytest.raises(ValueError, match="256 pages"):
        paged_table.take_in(empty()[1:], entry, ALL)
    with pytest.raises(TypeError):
        paged_table.rows_in(7)  # type: ignore[arg-type]
    for wrong in (b"", bytes(19), bytes(21)):
        with pytest.raises(ValueError, match="20 bytes"):
            paged_table.row_of(empty(), wrong)
        with pytest.raises(ValueError, match="20 bytes"):
            paged_table.rows_of(empty(), [b"a" + bytes(20), b"a" + wrong])
    with pytest.raises(ValueError, match="256 pages"):
        paged_table.take_in(empty(), entry, ALL[:-1])
    damaged = empty()
    damaged[0] = [entry[:-1]] * PARTS
    with pytest.raises(ValueError, match="cut"):
        paged_table.row_of(damaged, name)
