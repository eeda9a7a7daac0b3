"""Tests for the genesis document: its hash, its canonical JSON form, and validation that reports
all errors together.
"""

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from tallystick.network.wire import bounds
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import (
    GENESIS,
    Genesis,
    Parameters,
    RuleEntry,
    account_id,
    chain_of,
    genesis_from_json,
    genesis_hash,
    genesis_to_json,
    validate_genesis,
)
from tallystick.network.wire.ids import NodeId, ParticipantId
from tallystick.network.wire.membership import SpareEntry
from tallystick.network.wire.reason_codes import RejectReason
from tests.unit.network.wire.examples import genesis, spend_key

VALID_GENESIS = genesis()
GENESIS_JSON = genesis_to_json(VALID_GENESIS)


def parse_error(text: bytes) -> Refused:
    with pytest.raises(Refused) as caught:
        genesis_from_json(text)
    return caught.value


def test_valid_genesis_round_trips_in_both_forms() -> None:
    assert validate_genesis(VALID_GENESIS) == []
    assert genesis_from_json(GENESIS_JSON) == VALID_GENESIS
    assert GENESIS.decode(GENESIS.encode(VALID_GENESIS)) == VALID_GENESIS


def test_json_form_is_human_readable() -> None:
    lines = GENESIS_JSON.decode().splitlines()
    assert '  "name": "example",' in lines
    assert f'      "vote_key": "{VALID_GENESIS.members[0].vote_key.hex()}",' in lines


def test_json_whitespace_is_ignored() -> None:
    assert genesis_from_json(msgspec.json.format(GENESIS_JSON, indent=-1)) == VALID_GENESIS
    assert genesis_from_json(b"\n\n" + GENESIS_JSON.replace(b": ", b"  :\t")) == VALID_GENESIS


@pytest.mark.parametrize(
    ("old", "new", "reason"),
    [
        (b'"lane": 0', b'"lane": 1, "lane": 0', RejectReason.NON_CANONICAL),
        (
            b'"lane": 0,\n  "engine": "pbft"',
            b'"engine": "pbft", "lane": 0',
            RejectReason.NON_CANONICAL,
        ),
        (b'"example"', b'"\\u0065xample"', RejectReason.NON_CANONICAL),
        (b'"lane": 0', b'"lane": 0.0', RejectReason.MALFORMED),
        (b'"lane": 0', b'"lane": "0"', RejectReason.MALFORMED),
        (b'"lane": 0', b'"lane": -1', RejectReason.MALFORMED),
        (b'"lane": 0', b'"lane": 65536', RejectReason.MALFORMED),
        (b'"lane": 0,', b"", RejectReason.MALFORMED),
        (b'"lane": 0', b'"lane": 0, "note": 1', RejectReason.MALFORMED),
        (b'"version": 1', b'"version": 2', RejectReason.MALFORMED),
        (b'"engine": "pbft"', b'"engine": "zab"', RejectReason.MALFORMED),
        (b'"code": "USD"', b'"code": "usd"', RejectReason.MALFORMED),
        (b'"seed": "01', b'"seed": "', RejectReason.MALFORMED),
        (b'"seed": "01', b'"seed": "0101', RejectReason.MALFORMED),
        (b'"seed": "01', b'"seed": "0x', RejectReason.MALFORMED),
        (b'"seed": "01', b'"seed": "zz', RejectReason.MALFORMED),
        (b'"vote_key": "8a88', b'"vote_key": "8A88', RejectReason.MALFORMED),
        (b"}\n", b"} {}", RejectReason.MALFORMED),
        (b"}\n", b"", RejectReason.MALFORMED),
        (b'"example"', b'"ex\xffmple"', RejectReason.MALFORMED),
    ],
)
def test_non_canonical_or_malformed_json_is_refused(
    old: bytes, new: bytes, reason: RejectReason
) -> None:
    assert old in GENESIS_JSON
    offset = GENESIS_JSON.rindex(old) if old == b"}\n" else GENESIS_JSON.index(old)
    assert (
        parse_error(GENESIS_JSON[:offset] + new + GENESIS_JSON[offset + len(old) :]).reason
        is reason
    )


def test_parse_error_names_field() -> None:
    assert "members[1].id" in parse_error(
        GENESIS_JSON.replace(b'"id": 1,', b'"id": "1",')
    ).detail.replace("$.", "")


def test_oversized_file_is_refused() -> None:
    at_limit = GENESIS_JSON + b" " * (bounds.GENESIS_FILE_BYTES_MAX - len(GENESIS_JSON))
    assert genesis_from_json(at_limit) == VALID_GENESIS
    assert parse_error(at_limit + b" ").reason is RejectReason.OVERSIZED


@given(st.binary(max_size=200))
def test_garbage_is_refused(text: bytes) -> None:
    with pytest.raises(Refused):
        genesis_from_json(text)


def with_member(index: int, **changes: object) -> Genesis:
    members = list(VALID_GENESIS.members)
    members[index] = replace(members[index], **changes)
    return replace(VALID_GENESIS, members=tuple(members))


def with_participant(index: int, **changes: object) -> Genesis:
    participants = list(VALID_GENESIS.participants)
    participants[index] = replace(participants[index], **changes)
    return replace(VALID_GENESIS, participants=tuple(participants))


KEYS = sorted(spend_key(number).public_key.format() for number in (8, 9))

INVALID_GENESES = {
    "validator id 1 appears 2 times": with_member(0, id=NodeId(1)),
    "validator name bank-b appears 2 times": with_member(0, name="bank-b"),
    "belongs to participant 99, which is not listed": with_member(0, participant=ParticipantId(99)),
    "the governor is participant 99": replace(VALID_GENESIS, governor=ParticipantId(99)),
    "spare id": replace(VALID_GENESIS, spares=(SpareEntry(NodeId(500), ParticipantId(1)),) * 2),
    "is already used by a validator": replace(
        VALID_GENESIS, spares=(SpareEntry(VALID_GENESIS.members[0].id, ParticipantId(1)),)
    ),
    "spare 500 belongs to": replace(
        VALID_GENESIS, spares=(SpareEntry(NodeId(500), ParticipantId(99)),)
    ),
    "spare id 1000 is too large": replace(
        VALID_GENESIS, spares=(SpareEntry(NodeId(1_000), ParticipantId(1)),)
    ),
    "vote key": with_member(0, vote_key=VALID_GENESIS.members[1].vote_key),
    "TLS key hash": with_member(0, tls_key_hash=VALID_GENESIS.members[1].tls_key_hash),
    "has small order": with_member(0, vote_key=b"\x01" + bytes(31)),
    "not a canonical Ed25519 key": with_member(0, vote_key=b"\xff" * 32),
    "participant id 2 appears 2 times": with_participant(0, id=ParticipantId(2)),
    "participant name bank-a appears 2 times": with_participant(0, name="bank-a"),
    "needs 2 signatures but has 1 keys": with_participant(0, threshold=2),
    "sorted in ascending order": with_participant(0, keys=tuple(reversed(KEYS))),
    "must be unique and sorted": with_participant(0, keys=(KEYS[0], KEYS[0])),
    "is not a compressed secp256k1 point": with_participant(0, keys=(b"\x02" + bytes(32),)),
    "name 'bank\\n' contains non-printable": with_participant(0, name="bank\n"),
    "leading or trailing spaces": with_participant(0, name=" bank"),
    "asset USD appears 2 times": replace(
        VALID_GENESIS, assets=(*VALID_GENESIS.assets, VALID_GENESIS.assets[0])
    ),
    "the issuer of USD is participant 99": replace(
        VALID_GENESIS,
        assets=(
            replace(VALID_GENESIS.assets[0], issuer=ParticipantId(99)),
            VALID_GENESIS.assets[1],
        ),
    ),
    "refers to asset GBP, which is not listed": replace(
        VALID_GENESIS, rules=(RuleEntry(1, 1, "GBP", 0, 1),)
    ),
    "rule R07 is not supported": replace(VALID_GENESIS, rules=(RuleEntry(7, 1, "USD", 0, 1),)),
    "R01 version 1 for USD, tier 0, appears 2 times": replace(
        VALID_GENESIS, rules=(*VALID_GENESIS.rules, VALID_GENESIS.rules[0])
    ),
    "view_timeout_ms must not exceed": replace(
        VALID_GENESIS, parameters=Parameters(view_timeout_ms=8_001, view_timeout_ms_max=8_000)
    ),
    "Expected `int` <= 8000": replace(
        VALID_GENESIS, parameters=Parameters(view_timeout_ms_max=8_001)
    ),
    "window_ms must not exceed": replace(
        VALID_GENESIS, parameters=Parameters(window_ms=60_000, max_validity_ms=59_999)
    ),
    "has an invalid type or value": replace(VALID_GENESIS, lane=2**16),
    "invalid type or value: MALFORMED": replace(VALID_GENESIS, members=()),
}


@pytest.mark.parametrize("sentence", INVALID_GENESES)
def test_validation_reports_each_error(sentence: str) -> None:
    errors = validate_genesis(INVALID_GENESES[sentence])
    assert any(sentence in error for error in errors), errors


def test_boundary_values_are_valid() -> None:
    boundary = Parameters(
        view_timeout_ms=8_000, view_timeout_ms_max=8_000, window_ms=60_000, max_validity_ms=60_000
    )
    assert validate_genesis(replace(VALID_GENESIS, parameters=boundary)) == []
    assert validate_genesis(with_participant(0, keys=tuple(KEYS), threshold=2)) == []
    assert validate_genesis(replace(VALID_GENESIS, members=VALID_GENESIS.members[:1])) == []
    newer_rule = replace(VALID_GENESIS.rules[0], version=2)
    assert validate_genesis(replace(VALID_GENESIS, rules=(*VALID_GENESIS.rules, newer_rule))) == []


def test_validation_reports_all_errors_at_once() -> None:
    broken = replace(
        with_member(0, participant=ParticipantId(99), vote_key=bytes(32)),
        rules=(RuleEntry(7, 1, "GBP", 0, 1),),
        parameters=Parameters(view_timeout_ms=9_000),
    )
    assert len(validate_genesis(broken)) == 5


def test_genesis_hash_covers_every_field() -> None:
    hashes = {genesis_hash(VALID_GENESIS)}
    variants = [
        replace(VALID_GENESIS, name="other"),
        replace(VALID_GENESIS, created_ms=VALID_GENESIS.created_ms + 1),
        replace(VALID_GENESIS, parameters=Parameters(pipeline=3)),
        with_member(0, tls_key_hash=b"\x99" * 32),
        with_participant(0, seed=b"\x99" * 16),
        replace(VALID_GENESIS, assets=VALID_GENESIS.assets[:1]),
        replace(VALID_GENESIS, rules=()),
    ]
    hashes.update(map(genesis_hash, variants))
    assert len(hashes) == 1 + len(variants)


@given(st.binary(min_size=32, max_size=32))
def test_chain_id_fits_javascript_integer(hash_: bytes) -> None:
    assert 1 <= chain_of(hash_) < 2**52


def test_account_ids_differ_by_chain_participant_and_serial() -> None:
    ids = {
        account_id(chain, ParticipantId(participant), serial)
        for chain in (1, 2)
        for participant in (0, 1, 256)
        for serial in (0, 1, 256)
    }
    assert len(ids) == 18
    assert all(len(account) == 20 for account in ids)
