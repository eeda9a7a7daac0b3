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
from tests.unit.network.wire.examples import CHAIN, sign_spend, spend_key, transfer, waiting_payment
from tests.unit.network.wire.strategies import PAYMENTS, TRANSACTIONS, TRANSFERS
from tests.unit.network.wire.twins import in_python

DIGESTER = Digester(Domain(CHAIN, ZERO))

compiled = pytest.mark.skipif(
    not hashing.COMPILED, reason="there was no C compiler when this was installed"
)


PURE = in_python(hashing, "tallystick.network.wire._hashing")


@compiled
@given(st.lists(st.binary(max_size=300), max_size=20))
def test_leaves(leaves: list[bytes]) -> None:
    assert hashing.leaf_hashes(leaves) == PURE.leaf_hashes(leaves)
    assert hashing.leaf_hashes(tuple(leaves)) == PURE.leaf_hashes(leaves)


@compiled
def test_leaves_of_every_length_beside_each_other() -> None:
    """Where it is faster, short and long messages are hashed together in batches of eight. Very
    long messages are hashed individually.
    """
    lengths = list(range(2_400))
    Random(5).shuffle(lengths)
    leaves = [Random(length).randbytes(length) for length in [*lengths, 70_000, 3]]
    assert hashing.leaf_hashes(leaves) == PURE.leaf_hashes(leaves)
    for few in range(20):
        assert hashing.leaf_hashes(leaves[:few]) == PURE.leaf_hashes(leaves[:few])


@compiled
@given(st.integers(0, 40), st.binary(min_size=32, max_size=32))
def test_levels(hashes: int, first: bytes) -> None:
    level = b"".join(bytes([number]) + first[1:] for number in range(hashes))
    assert hashing.level_above(level) == PURE.level_above(level)


@compiled
@given(st.lists(TRANSACTIONS, max_size=20))
def test_transfers_have_the_digest_that_everything_else_gives_them(many: list[Transaction]) -> None:
    digests = DIGESTER.of_transfers([encode(each) for each in many])
    wanted = [DIGESTER.digest(each) if type(each) in PAYS else None for each in many]
    assert digests == wanted


@compiled
@given(TRANSFERS | PAYMENTS, st.data())
def test_bytes_that_decode_refuses_have_no_digest(
    draft: Transfer | Payment, data: st.DataObject
) -> None:
    """Out-of-range field values are the exception, because their encoding is canonical.
    `decode_canonical` rejects them.
    """
    raw = bytearray(encode(draft))
    at = data.draw(st.integers(0, len(raw) - 1))
    raw[at] = data.draw(st.integers(0, 255))
    cut = data.draw(st.sampled_from([len(raw)] * 4 + [at]))
    _check(bytes(raw[:cut]) + data.draw(st.sampled_from([b"", b"", b"", b"\x00"])))


@compiled
@pytest.mark.parametrize("draft", [transfer(), waiting_payment()], ids=["transfer", "payment"])
def test_every_changed_byte_of_a_transfer(draft: Transfer | Payment) -> None:
    signed = msgspec.structs.replace(draft, witnesses=(sign_spend(spend_key(1), ZERO),))
    raw = encode(signed)
    for at in range(len(raw)):
        _check(raw[:at])
        for byte in {0x00, 0x7F, 0x80, 0xA0, 0xC0, 0xC4, 0xCC, 0xCD, 0xD9, 0xFF, raw[at] ^ 1}:
            _check(raw[:at] + bytes([byte]) + raw[at + 1 :])


PAYS = (Transfer, Payment)
# a transfer with typed, fixed-length fields but no range limits
LOOSE = Codec(msgspec.defstruct("Transfer", [
    ("chain", int), ("lane", int), ("account", bytes), ("id", bytes), ("valid_until_ms", int), ("payload_root", bytes),
    ("creditor", bytes), ("asset", str), ("amount_minor", int), ("settle_by_ms", int), ("witnesses", tuple[tuple[int, bytes, bytes], ...]),
], array_like=True, forbid_unknown_fields=True, tag=3), bytes_max=10_000)  # fmt: skip
LOOSE_PAYMENT = Codec(msgspec.defstruct("Payment", [
    ("chain", int), ("lane", int), ("account", bytes), ("id", bytes), ("valid_until_ms", int), ("payload_root", bytes), ("creditor", bytes),
    ("asset", str), ("amount_minor", int), ("priority", int), ("request", bytes), ("witnesses", tuple[tuple[int, bytes, bytes], ...]),
], array_like=True, forbid_unknown_fields=True, tag=9), bytes_max=10_000)  # fmt: skip


def _check(raw: bytes) -> None:
    """Assert that bytes with a digest are canonical, and that the digest matches the fields that
    Python decodes.
    """
    (digest,) = DIGESTER.of_transfers([raw])
    try:
        transaction = decode(raw)
    except Refused:
        if digest is not None:
            loose = LOOSE_PAYMENT if raw[1] == 9 else LOOSE
            assert encode(loose.decode(raw)) == raw
        return
    assert digest == (DIGESTER.digest(transaction) if type(transaction) in PAYS else None)


@compiled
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
def test_wrong_types_are_errors_and_no_crash(call: object) -> None:
    with pytest.raises((TypeError, ValueError)):
        call()  # type: ignore[operator]


def test_python_alone_leaves_every_digest_to_decode() -> None:
    assert PURE.transfer_digests([encode(transfer())], ZERO, bytes(34), lambda _: ZERO) == [None]
