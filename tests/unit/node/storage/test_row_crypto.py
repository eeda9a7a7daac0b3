"""Tests that the C and Python implementations of row encryption produce the same bytes and reject
the same input (PEP 399).
"""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tallystick.node.storage import row_crypto
from tests.unit.network.wire.python_fallbacks import load_pure_python

compiled = pytest.mark.skipif(
    not row_crypto.COMPILED, reason="there was no C compiler when this was installed"
)

PURE = load_pure_python(row_crypto, "tallystick.node.storage._rows")

KEY, SALT = bytes(range(32)), bytes(range(8))
NAMES = st.binary(min_size=1, max_size=row_crypto.NAME_BYTES_MAX)
HEIGHTS = st.builds(
    bytes.__add__, st.sampled_from([b"B", b"L", b"t"]), st.binary(min_size=8, max_size=8)
)


@compiled
@given(st.lists(st.one_of(NAMES, HEIGHTS), max_size=20), st.binary(min_size=1, max_size=64))
def test_c_key_name_hashing_matches_python(names: list[bytes], key: bytes) -> None:
    assert row_crypto.opaque_names(names, key, b"BL") == PURE.opaque_names(names, key, b"BL")
    assert row_crypto.opaque_names(iter(names), key, b"") == PURE.opaque_names(names, key, b"")


@compiled
def test_key_name_hashing_matches_for_all_lengths_and_offsets() -> None:
    names = [b"t" * size for size in range(1, row_crypto.NAME_BYTES_MAX + 1)]
    for start in range(5):
        expected = PURE.opaque_names(names[start:], KEY, b"B")
        assert row_crypto.opaque_names(names[start:], KEY, b"B") == expected


@compiled
@given(
    st.lists(
        st.tuples(
            st.one_of(st.binary(max_size=20), st.sampled_from([b"", b"t", b"t\0", b"twins"])),
            st.binary(max_size=row_crypto.NAME_BYTES_MAX),
            st.one_of(st.none(), st.binary(max_size=400)),
        ),
        max_size=20,
    ),
    st.integers(0, 2**32 - 1),
    st.integers(0, 2**32 - 20),
)
def test_c_row_encryption_matches_python(
    pairs: list[tuple[bytes, bytes, bytes | None]], number: int, counter: int
) -> None:
    """If rows share an obfuscated key, the last one wins."""
    opaque_keys, names, values = ([pair[part] for pair in pairs] for part in range(3))
    args = (opaque_keys, names, values, KEY, number, counter, SALT)
    batch = row_crypto.sealed_rows(*args)  # type: ignore[arg-type]  # mypy sees one type for all three lists
    assert list(batch.items()) == list(PURE.sealed_rows(*args).items())


@compiled
def test_c_encryption_of_large_row_matches_python() -> None:
    args = ([b"B"], [b"B"], [bytes(range(256)) * 2_000], KEY, 1, 2, SALT)
    assert row_crypto.sealed_rows(*args) == PURE.sealed_rows(*args)


@compiled
@given(st.sets(NAMES), st.sets(NAMES), st.integers(0, 12))
def test_c_bloom_filter_bits_match_python(
    marked: set[bytes], asked: set[bytes], power: int
) -> None:
    """Include small filters, in which keys collide."""
    bits, python_bits = bytearray(1 << power), bytearray(1 << power)
    row_crypto.mark(marked, bits)
    PURE.mark(marked, python_bits)
    assert bits == python_bits
    assert row_crypto.unmarked(asked, bits) == PURE.unmarked(asked, bits)
    assert not row_crypto.unmarked(marked, bits)


@pytest.mark.parametrize("module", [pytest.param(row_crypto, marks=compiled), PURE])
def test_both_implementations_reject_invalid_input(module: object) -> None:
    functions = vars(module)
    opaque_names, sealed_rows = functions["opaque_names"], functions["sealed_rows"]
    for name in (b"", bytes(row_crypto.NAME_BYTES_MAX + 1)):
        with pytest.raises(ValueError, match="a name is 1 to 128 bytes"):
            opaque_names([b"t", name], KEY, b"B")
    with pytest.raises(ValueError):
        opaque_names([b"t"], bytes(65), b"B")
    with pytest.raises(ValueError):
        sealed_rows([b"t"], [b"t", b"u"], [b"", b""], KEY, 1, 1, SALT)
    counter_max = 2**32 - 1
    assert len(sealed_rows([b"t"], [b"t"], [b""], KEY, counter_max, counter_max, SALT)) == 1
    with pytest.raises(OverflowError):  # the counter never wraps around
        sealed_rows([b"t", b"u"], [b"t", b"u"], [b"", b""], KEY, 1, counter_max, SALT)
    with pytest.raises(OverflowError):
        sealed_rows([b"t"], [b"t"], [b""], KEY, 2**32, 1, SALT)


@compiled
@pytest.mark.parametrize(
    "call",
    [
        lambda: row_crypto.opaque_names(7, KEY, b""),  # type: ignore[arg-type]
        lambda: row_crypto.opaque_names([b"t", "text"], KEY, b""),  # type: ignore[list-item]
        lambda: row_crypto.opaque_names([b"t"], b"", b""),
        lambda: row_crypto.sealed_rows(7, [], [], KEY, 1, 1, SALT),  # type: ignore[arg-type]
        lambda: row_crypto.sealed_rows([b"t"], [b"t"], ["text"], KEY, 1, 1, SALT),  # type: ignore[list-item]
        lambda: row_crypto.sealed_rows([b"t"], ["text"], [b""], KEY, 1, 1, SALT),  # type: ignore[list-item]
        lambda: row_crypto.sealed_rows([b"t"], [bytes(129)], [b""], KEY, 1, 1, SALT),
        lambda: row_crypto.sealed_rows([b"t"], [b"t"], [b""], KEY[1:], 1, 1, SALT),
        lambda: row_crypto.sealed_rows([b"t"], [b"t"], [b""], KEY, 1, 1, SALT[1:]),
        lambda: row_crypto.unmarked([b"t"], bytearray()),
        lambda: row_crypto.unmarked([b"t"], bytearray(3)),
        lambda: row_crypto.unmarked([7], bytearray(4)),  # type: ignore[list-item]
        lambda: row_crypto.mark([b"t"], bytes(4)),  # type: ignore[arg-type]
        lambda: row_crypto.mark(7, bytearray(4)),  # type: ignore[arg-type]
    ],
)
def test_invalid_arguments_raise_instead_of_crashing(call: object) -> None:
    with pytest.raises((TypeError, ValueError)):
        call()  # type: ignore[operator]
