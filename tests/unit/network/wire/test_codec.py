"""Tests for canonical encoding. Non-canonical input is rejected, and decoding never raises anything
other than `Refused`.
"""

import sys
from hashlib import sha256

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from tallystick.network.wire import bounds
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import GENESIS, genesis_from_json
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import KINDS, Transaction, Witness
from tallystick.network.wire.transactions.codec import body_id, decode, encode, kind_number
from tests.unit.network.wire.examples import EVERY_KIND, issue, opening, transfer
from tests.unit.network.wire.strategies import TRANSACTIONS


def get_refusal_reason(raw: bytes) -> RejectReason:
    with pytest.raises(Refused) as exc_info:
        decode(raw)
    return exc_info.value.reason


@given(TRANSACTIONS)
def test_transaction_round_trips(transaction: Transaction) -> None:
    raw = encode(transaction)
    assert len(raw) <= bounds.TRANSACTION_BYTES_MAX
    assert decode(raw) == transaction
    assert msgspec.msgpack.decode(raw)[0] == kind_number(transaction)


@given(st.binary(max_size=400))
def test_garbage_is_refused_and_never_crashes(raw: bytes) -> None:
    with pytest.raises(Refused):
        decode(raw)


@given(st.sampled_from(EVERY_KIND), st.data())
def test_flipped_bit_never_decodes_to_same_transaction(
    transaction: Transaction, data: st.DataObject
) -> None:
    """Each value has exactly one encoding, so changed bytes can never decode to the same value."""
    raw = encode(transaction)
    bit = data.draw(st.integers(0, 8 * len(raw) - 1))
    corrupted = bytearray(raw)
    corrupted[bit // 8] ^= 1 << bit % 8
    try:
        decoded = decode(bytes(corrupted))
    except Refused:
        return
    assert decoded != transaction
    assert encode(decoded) == bytes(corrupted)


@pytest.mark.parametrize("transaction", EVERY_KIND, ids=lambda each: type(each).__name__)
def test_truncated_or_extended_bytes_are_refused(transaction: Transaction) -> None:
    raw = encode(transaction)
    for size in range(len(raw)):
        assert get_refusal_reason(raw[:size]) is RejectReason.MALFORMED
    for extra in (b"\x00", b"\xc0", raw):
        assert get_refusal_reason(raw + extra) is RejectReason.MALFORMED


def test_non_minimal_encodings_are_refused() -> None:
    raw = encode(transfer(amount_minor=5))
    offset = raw.index(b"\xa3USD") + 4
    wide_forms = (
        b"\xcc\x05",
        b"\xcd\x00\x05",
        b"\xce" + bytes(3) + b"\x05",
        b"\xcf" + bytes(7) + b"\x05",
    )
    assert raw[offset : offset + 1] == b"\x05"
    for form in (*wide_forms, b"\xd0\x05", b"\xd3" + bytes(7) + b"\x05"):
        assert (
            get_refusal_reason(raw[:offset] + form + raw[offset + 1 :])
            is RejectReason.NON_CANONICAL
        )
    assert get_refusal_reason(raw.replace(b"\xa3USD", b"\xd9\x03USD")) is RejectReason.NON_CANONICAL
    assert (
        get_refusal_reason(raw.replace(b"\xa3USD", b"\xda\x00\x03USD"))
        is RejectReason.NON_CANONICAL
    )
    account = b"\xc4\x14" + b"\x11" * 20
    assert (
        get_refusal_reason(raw.replace(account, b"\xc5\x00" + account[1:]))
        is RejectReason.NON_CANONICAL
    )
    assert raw[0] == 0x9C
    assert get_refusal_reason(b"\xdc\x00\x0c" + raw[1:]) is RejectReason.NON_CANONICAL


def test_missing_or_extra_trailing_fields_are_refused() -> None:
    fields = msgspec.msgpack.decode(encode(transfer()))
    assert get_refusal_reason(msgspec.msgpack.encode(fields[:-1])) is RejectReason.NON_CANONICAL
    assert get_refusal_reason(msgspec.msgpack.encode(fields[:-2])) is RejectReason.NON_CANONICAL
    assert get_refusal_reason(msgspec.msgpack.encode(fields[:-3])) is RejectReason.MALFORMED
    assert get_refusal_reason(msgspec.msgpack.encode([*fields, 0])) is RejectReason.MALFORMED


@pytest.mark.parametrize("wrong", [None, True, 5.0, "5", b"5", [5], {"a": 5}, -1])
def test_wrong_value_type_is_refused(wrong: object) -> None:
    fields = msgspec.msgpack.decode(encode(transfer()))
    fields[9] = wrong
    reason = get_refusal_reason(msgspec.msgpack.encode(fields))
    assert reason in {RejectReason.MALFORMED, RejectReason.NON_CANONICAL}


BOUNDARY_CASES = {
    "chain": (replace(transfer(), chain=2**52 - 1), replace(transfer(), chain=2**52)),
    "chain zero": (replace(transfer(), chain=1), replace(transfer(), chain=0)),
    "lane": (replace(transfer(), lane=2**16 - 1), replace(transfer(), lane=2**16)),
    "account": (transfer(), replace(transfer(), account=b"\x11" * 21)),
    "account short": (transfer(), replace(transfer(), account=b"\x11" * 19)),
    "id": (transfer(), replace(transfer(), id=b"\x22" * 33)),
    "id short": (transfer(), replace(transfer(), id=b"\x22" * 31)),
    "payload root": (transfer(), replace(transfer(), payload_root=b"\x33" * 33)),
    "creditor": (transfer(), replace(transfer(), creditor=b"")),
    "valid until": (
        replace(transfer(), valid_until_ms=bounds.TIME_MS_MAX),
        replace(transfer(), valid_until_ms=bounds.TIME_MS_MAX + 1),
    ),
    "settle by": (
        replace(transfer(), settle_by_ms=bounds.TIME_MS_MAX),
        replace(transfer(), settle_by_ms=bounds.TIME_MS_MAX + 1),
    ),
    "negative time": (
        replace(transfer(), valid_until_ms=0),
        replace(transfer(), valid_until_ms=-1),
    ),
    "amount": (
        transfer(amount_minor=bounds.AMOUNT_MINOR_MAX),
        transfer(amount_minor=bounds.AMOUNT_MINOR_MAX + 1),
    ),
    "amount zero": (transfer(amount_minor=1), transfer(amount_minor=0)),
    "issue zero": (replace(issue(), amount_minor=1), replace(issue(), amount_minor=0)),
    "asset long": (
        replace(transfer(), asset="A" * bounds.ASSET_CODE_LENGTH_MAX),
        replace(transfer(), asset="A" * (bounds.ASSET_CODE_LENGTH_MAX + 1)),
    ),
    "asset short": (replace(transfer(), asset="ABC"), replace(transfer(), asset="AB")),
    "witnesses": (
        replace(
            transfer(), witnesses=(Witness(0, bytes(33), bytes(64)),) * bounds.WITNESSES_PARSED_MAX
        ),
        replace(
            transfer(),
            witnesses=(Witness(0, bytes(33), bytes(64)),) * (bounds.WITNESSES_PARSED_MAX + 1),
        ),
    ),
    "suite": (
        replace(transfer(), witnesses=(Witness(255, bytes(33), bytes(64)),)),
        replace(transfer(), witnesses=(Witness(256, bytes(33), bytes(64)),)),
    ),
    "witness key": (transfer(), replace(transfer(), witnesses=(Witness(0, bytes(32), bytes(64)),))),
    "signature": (transfer(), replace(transfer(), witnesses=(Witness(0, bytes(33), bytes(65)),))),
    "keys": (
        replace(opening(), keys=(bytes(33),) * bounds.SIGNATURES_MAX),
        replace(opening(), keys=(bytes(33),) * (bounds.SIGNATURES_MAX + 1)),
    ),
    "no keys": (replace(opening(), keys=(bytes(33),)), replace(opening(), keys=())),
    "threshold": (
        replace(opening(), threshold=bounds.SIGNATURES_MAX),
        replace(opening(), threshold=bounds.SIGNATURES_MAX + 1),
    ),
    "no threshold": (replace(opening(), threshold=1), replace(opening(), threshold=0)),
    "tier": (replace(opening(), tier=3), replace(opening(), tier=4)),
    "seed": (opening(), replace(opening(), seed=bytes(17))),
}


@pytest.mark.parametrize("name", BOUNDARY_CASES)
def test_field_limits_are_inclusive(name: str) -> None:
    at_limit, over_limit = BOUNDARY_CASES[name]
    assert decode(encode(at_limit)) == at_limit
    assert get_refusal_reason(encode(over_limit)) is RejectReason.MALFORMED


@pytest.mark.parametrize(
    "code", ["usd", "USd", "1US", "U-D", "USD\n", "USD ", "ÜSD", "US\u0660", "U\x00D"]
)
def test_invalid_asset_code_is_refused(code: str) -> None:
    assert get_refusal_reason(encode(replace(transfer(), asset=code))) is RejectReason.MALFORMED


def test_invalid_utf8_is_refused() -> None:
    raw = encode(transfer())
    assert get_refusal_reason(raw.replace(b"\xa3USD", b"\xa3U\xff\xfe")) is RejectReason.MALFORMED


def test_unknown_kind_is_refused() -> None:
    raw = encode(transfer())
    for kind in (0, 4, 127):
        assert get_refusal_reason(raw[:1] + bytes([kind]) + raw[2:]) is RejectReason.MALFORMED


def test_oversized_input_is_refused_before_parsing() -> None:
    assert get_refusal_reason(bytes(bounds.TRANSACTION_BYTES_MAX)) is RejectReason.MALFORMED
    assert get_refusal_reason(bytes(bounds.TRANSACTION_BYTES_MAX + 1)) is RejectReason.OVERSIZED


def test_huge_declared_array_length_is_refused() -> None:
    raw = encode(transfer())
    assert raw.endswith(b"\x90")
    assert get_refusal_reason(raw[:-1] + b"\xdd\xff\xff\xff\xff") is RejectReason.MALFORMED


def test_deep_nesting_is_refused_at_any_recursion_limit() -> None:
    """msgspec recurses up to Python's recursion limit. py_ecc raises that limit to 100,000, which
    is enough to overflow the stack.
    """
    original_limit = sys.getrecursionlimit()
    sys.setrecursionlimit(1_000_000)
    try:
        assert get_refusal_reason(b"\x91" * bounds.TRANSACTION_BYTES_MAX) is RejectReason.MALFORMED
        with pytest.raises(Refused):
            GENESIS.decode(b"\x91" * bounds.GENESIS_BYTES_MAX)
        with pytest.raises(Refused):
            genesis_from_json(b"[" * bounds.GENESIS_FILE_BYTES_MAX)
    finally:
        sys.setrecursionlimit(original_limit)


def test_largest_transaction_is_well_below_size_limit() -> None:
    """The size limit leaves headroom for new transaction types. If a type approaches the limit, the
    limit is too low.
    """
    witnesses = (Witness(255, b"\xff" * 33, b"\xff" * 64),) * bounds.WITNESSES_PARSED_MAX
    largest = replace(opening(), keys=(b"\xff" * 33,) * bounds.SIGNATURES_MAX, witnesses=witnesses)
    assert len(encode(largest)) < bounds.TRANSACTION_BYTES_MAX // 3


def test_body_id_is_leaf_hash_of_transaction_including_signatures() -> None:
    raw = encode(transfer())
    signed = encode(replace(transfer(), witnesses=(Witness(0, bytes(33), bytes(64)),)))
    assert body_id(raw) == sha256(b"\x00" + raw).digest()
    assert body_id(raw) != body_id(signed)


def test_transaction_type_numbers_are_stable() -> None:
    assert [kind_number(example) for example in EVERY_KIND] == [*range(1, 13), *range(14, 31)]
    assert {type(example) for example in EVERY_KIND} == set(KINDS)
