"""Tests that the C and Python implementations of the paged table apply and reject the same entries
(PEP 399).
"""

from hashlib import sha256

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tallystick.node.storage import paged_table
from tallystick.node.storage.paged_table import BUCKETS_PER_PAGE, Pages
from tests.unit.network.wire.python_fallbacks import load_pure_python

compiled = pytest.mark.skipif(
    not paged_table.COMPILED, reason="there was no C compiler when this was installed"
)

PURE = load_pure_python(paged_table, "tallystick.node.storage._entries")

ALL = b"\x01" * 256
NAMES = st.builds(
    lambda page, part, last: page + part + bytes(16) + last,
    st.sampled_from([b"\x00", b"\x07", b"\xff"]),
    st.sampled_from([b"\x00\x00", b"\x00\x1f", b"\x00\x20", b"\xff\xff"]),
    st.sampled_from([b"a", b"b", b"c"]),
)
ROWS = st.one_of(st.none(), st.binary(max_size=300), NAMES.map(lambda name: name + bytes(4)))
"""Row values. The last variant resembles an encoded entry."""


def encode_entries(rows: list[tuple[bytes, bytes | None]]) -> bytes:
    return b"".join(paged_table.encode_entry(name, row) for name, row in rows)


def empty_pages() -> Pages:
    return [[] for _ in range(256)]


@given(
    st.lists(
        st.tuples(
            st.lists(st.tuples(NAMES, ROWS), max_size=8), st.sampled_from([ALL, b"\0" + ALL[1:]])
        ),
        max_size=8,
    ),
    NAMES,
)
def test_c_and_python_implementations_match_model_for_any_operations(
    history: list[tuple[list[tuple[bytes, bytes | None]], bytes]], asked: bytes
) -> None:
    pages, python_pages, model = empty_pages(), empty_pages(), dict[bytes, bytes | None]()
    for rows, page_mask in history:
        paged_table.take_in(pages, encode_entries(rows), page_mask)
        PURE.take_in(python_pages, encode_entries(rows), page_mask)
        model.update((name, row) for name, row in rows if page_mask[name[0]])
        assert pages == python_pages
        assert (
            paged_table.row_of(pages, asked) == PURE.row_of(python_pages, asked) == model.get(asked)
        )
    assert {len(page) for page in pages} <= {0, BUCKETS_PER_PAGE}
    keys = [b"a" + name for name in [asked, *model, b"\x09" + bytes(19)]]
    expected = {b"a" + name: row for name, row in model.items() if row is not None}
    assert paged_table.rows_of(pages, keys) == PURE.rows_of(python_pages, keys) == expected
    stored_rows = [row for page in pages for part in page for row in paged_table.rows_in(part)]
    assert sorted(stored_rows) == sorted(
        (name, row) for name, row in model.items() if row is not None
    )


@given(st.lists(st.tuples(NAMES, ROWS), min_size=1, max_size=3), st.integers(1, 400))
def test_truncated_entry_is_refused(rows: list[tuple[bytes, bytes | None]], lost: int) -> None:
    encoded, prefix = encode_entries(rows), encode_entries(rows[:-1])
    truncated = encoded[: max(len(prefix) + 1, len(encoded) - lost)]
    for implementation in (paged_table, PURE):
        with pytest.raises(ValueError, match="an entry is cut"):
            implementation.take_in(empty_pages(), truncated, ALL)
        with pytest.raises(ValueError, match="an entry is cut"):
            implementation.rows_in(truncated)
        assert implementation.rows_in(encoded) == rows


def test_bulk_lookup_returns_existing_rows() -> None:
    """Look up more rows than are prefetched, including some that do not exist."""
    pages, names = empty_pages(), [sha256(b"%d" % number).digest()[:20] for number in range(100)]
    paged_table.take_in(pages, encode_entries([(name, name[:3]) for name in names[::2]]), ALL)
    keys = [b"a" + name for name in names]
    for implementation in (paged_table, PURE):
        assert implementation.rows_of(pages, keys) == {key: key[1:4] for key in keys[::2]}


@compiled
def test_invalid_pages_and_names_are_refused() -> None:
    name, entry = bytes(20), encode_entries([(bytes(20), b"row")])
    for page in ([b""], [1] * BUCKETS_PER_PAGE, ()):
        with pytest.raises((ValueError, TypeError), match=r"a (page|part) is"):
            paged_table.take_in([page, *empty_pages()[1:]], entry, ALL)  # type: ignore[list-item]
    with pytest.raises(ValueError, match="256 pages"):
        paged_table.take_in(empty_pages()[1:], entry, ALL)
    with pytest.raises(TypeError):
        paged_table.rows_in(7)  # type: ignore[arg-type]
    for invalid_name in (b"", bytes(19), bytes(21)):
        with pytest.raises(ValueError, match="20 bytes"):
            paged_table.row_of(empty_pages(), invalid_name)
        with pytest.raises(ValueError, match="20 bytes"):
            paged_table.rows_of(empty_pages(), [b"a" + bytes(20), b"a" + invalid_name])
    with pytest.raises(ValueError, match="256 pages"):
        paged_table.take_in(empty_pages(), entry, ALL[:-1])
    damaged = empty_pages()
    damaged[0] = [entry[:-1]] * BUCKETS_PER_PAGE
    with pytest.raises(ValueError, match="cut"):
        paged_table.row_of(damaged, name)
