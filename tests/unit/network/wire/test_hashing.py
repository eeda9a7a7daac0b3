"""Tests that the C hashing functions and their Python equivalents agree on both valid and malformed
input (PEP 399).
"""

from random import Random

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from tallystick.network.wire import hashing
from tallystick.network.wire.codec import Codec
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.eip712 import Digester, Domain
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.transactions import Payment, Transaction, Transfer
from tallystick.network.wire.transactions.codec import decode, encode
from tests.unit.network.wire.examples import (
    CHAIN,
    holdable_payment,
    sign_digest,
    spend_key,
    transfer,
)
from tests.unit.network.wire.python_fallbacks import load_pure_python
from tests.unit.network.wire.strategies import PAYMENTS, TRANSACTIONS, TRANSFERS

DIGESTER = Digester(Domain(CHAIN, ZERO))

requires_extension = pytest.mark.skipif(
    not hashing.COMPILED, reason="there was no C compiler when this was installed"
)


PURE = load_pure_python(hashing, "tallystick.network.wire._hashing")


@requires_extension
@given(st.lists(st.binary(max_size=300), max_size=20))
def test_c_leaf_hashes_match_python_implementation(leaves: list[bytes]) -> None:
    assert hashing.leaf_hashes(leaves) == PURE.leaf_hashes(leaves)
    assert hashing.leaf_hashes(tuple(leaves)) == PURE.leaf_hashes(leaves)


@requires_extension
def test_leaf_hashes_match_python_for_mixed_lengths() -> None:
    """Where it is faster, short and long messages are hashed together in batches of eight. Very
    long messages are hashed individually.
    """
    lengths = list(range(2_400))
    Random(5).shuffle(lengths)
    leaves = [Random(length).randbytes(length) for length in [*lengths, 70_000, 3]]
    assert hashing.leaf_hashes(leaves) == PURE.leaf_hashes(leaves)
    for count in range(20):
        assert hashing.leaf_hashes(leaves[:count]) == PURE.leaf_hashes(leaves[:count])


@requires_extension
@given(st.integers(0, 40), st.binary(min_size=32, max_size=32))
def test_c_merkle_parent_hashes_match_python_implementation(hashes: int, first: bytes) -> None:
    level = b"".join(bytes([number]) + first[1:] for number in range(hashes))
    assert hashing.level_above(level) == PURE.level_above(level)


@requires_extension
@given(st.lists(TRANSACTIONS, max_size=20))
def test_transfer_digests_match_generic_digest(many: list[Transaction]) -> None:
    digests = DIGESTER.digest_transfers([encode(transaction) for transaction in many])
    expected = [
        DIGESTER.digest(transaction) if type(transaction) in PAYMENT_TYPES else None
        for transaction in many
    ]
    assert digests == expected


@requires_extension
@given(TRANSFERS | PAYMENTS, st.data())
def test_undecodable_bytes_have_no_digest(draft: Transfer | Payment, data: st.DataObject) -> None:
    """Out-of-range field values are the exception, because their encoding is canonical.
    `decode_canonical` rejects them.
    """
    raw = bytearray(encode(draft))
    offset = data.draw(st.integers(0, len(raw) - 1))
    raw[offset] = data.draw(st.integers(0, 255))
    cut = data.draw(st.sampled_from([len(raw)] * 4 + [offset]))
    _assert_digest_consistent(
        bytes(raw[:cut]) + data.draw(st.sampled_from([b"", b"", b"", b"\x00"]))
    )


@requires_extension
@pytest.mark.parametrize("draft", [transfer(), holdable_payment()], ids=["transfer", "payment"])
def test_digest_matches_python_for_every_byte_change(draft: Transfer | Payment) -> None:
    signed = msgspec.structs.replace(draft, witnesses=(sign_digest(spend_key(1), ZERO),))
    raw = encode(signed)
    for offset in range(len(raw)):
        _assert_digest_consistent(raw[:offset])
        for byte in {0x00, 0x7F, 0x80, 0xA0, 0xC0, 0xC4, 0xCC, 0xCD, 0xD9, 0xFF, raw[offset] ^ 1}:
            _assert_digest_consistent(raw[:offset] + bytes([byte]) + raw[offset + 1 :])


PAYMENT_TYPES = (Transfer, Payment)
# a transfer with typed, fixed-length fields but no range limits
LOOSE_TRANSFER = Codec(
    msgspec.defstruct(
        "Transfer",
        [
            ("chain", int),
            ("lane", int),
            ("account", bytes),
            ("id", bytes),
            ("valid_until_ms", int),
            ("payload_root", bytes),
            ("creditor", bytes),
            ("asset", str),
            ("amount_minor", int),
            ("settle_by_ms", int),
            ("witnesses", tuple[tuple[int, bytes, bytes], ...]),
        ],
        array_like=True,
        forbid_unknown_fields=True,
        tag=3,
    ),
    bytes_max=10_000,
)
LOOSE_PAYMENT = Codec(
    msgspec.defstruct(
        "Payment",
        [
            ("chain", int),
            ("lane", int),
            ("account", bytes),
            ("id", bytes),
            ("valid_until_ms", int),
            ("payload_root", bytes),
            ("creditor", bytes),
            ("asset", str),
            ("amount_minor", int),
            ("priority", int),
            ("request", bytes),
            ("witnesses", tuple[tuple[int, bytes, bytes], ...]),
        ],
        array_like=True,
        forbid_unknown_fields=True,
        tag=9,
    ),
    bytes_max=10_000,
)


def _assert_digest_consistent(raw: bytes) -> None:
    """Assert that bytes with a digest are canonical, and that the digest matches the fields that
    Python decodes.
    """
    (digest,) = DIGESTER.digest_transfers([raw])
    try:
        transaction = decode(raw)
    except Refused:
        if digest is not None:
            codec = LOOSE_PAYMENT if raw[1] == 9 else LOOSE_TRANSFER
            assert encode(codec.decode(raw)) == raw
        return
    assert digest == (DIGESTER.digest(transaction) if type(transaction) in PAYMENT_TYPES else None)


@requires_extension
@pytest.mark.parametrize(
    "call",
    [
        lambda: hashing.leaf_hashes([b"", "text"]),  # type: ignore[list-item]
        lambda: hashing.leaf_hashes(7),  # type: ignore[arg-type]
        lambda: hashing.level_above("text"),  # type: ignore[arg-type]
        lambda: hashing.transfer_digests([7], ZERO, bytes(34), lambda _: ZERO),  # type: ignore[list-item]
        lambda: hashing.transfer_digests([encode(transfer())], ZERO, bytes(34), lambda _: 7),  # type: ignore[arg-type,return-value]
        lambda: hashing.transfer_digests([], ZERO, bytes(33), lambda _: ZERO),
    ],
)
def test_wrong_argument_types_raise_without_crash(call: object) -> None:
    with pytest.raises((TypeError, ValueError)):
        call()  # type: ignore[operator]


def test_python_fallback_returns_no_digests() -> None:
    assert PURE.transfer_digests([encode(transfer())], ZERO, bytes(34), lambda _: ZERO) == [None]
