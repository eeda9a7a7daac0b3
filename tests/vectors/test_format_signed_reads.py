"""Tests the published signed records, non-inclusion proofs and statements."""

import json
import struct
from hashlib import sha256

import msgspec
import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey

from tallystick.network.proofs.json_format import absence_from_bytes, absence_to_bytes
from tallystick.network.proofs.non_inclusion import verify_absence
from tallystick.network.proofs.state_records import (
    PROVEN_RECORD,
    record_from_bytes,
    record_to_bytes,
    verify_record,
)
from tallystick.network.proofs.statement_file import statement_from_bytes, statement_to_bytes
from tallystick.network.proofs.statement_verifier import verify_statement
from tallystick.network.wire.genesis import genesis_from_json
from tests.vectors.independent_verifier import PUBLISHED

SIGNED = PUBLISHED["signed"]
FORMATS = {
    "record": (record_from_bytes, record_to_bytes, verify_record),
    "absence": (absence_from_bytes, absence_to_bytes, verify_absence),
    "statement": (statement_from_bytes, statement_to_bytes, verify_statement),
}


def load_genesis():
    return genesis_from_json(PUBLISHED["genesis"]["file"].encode())


def list_cases(group: str) -> list[tuple[str, str]]:
    return [(kind, name) for kind in FORMATS for name in SIGNED[kind][group]]


@pytest.mark.parametrize(("kind", "name"), list_cases("verified"))
def test_published_file_verifies_and_is_canonical(kind, name):
    parse, serialize, verify = FORMATS[kind]
    file = SIGNED[kind]["verified"][name].encode()
    verdict = verify(parse(file), load_genesis())
    assert verdict.ok, verdict.failed
    assert serialize(parse(file)) == file


@pytest.mark.parametrize(("kind", "name"), list_cases("refused"))
def test_forged_read_fails_at_documented_verification_step(kind, name):
    parse, _, verify = FORMATS[kind]
    case = SIGNED[kind]["refused"][name]
    assert verify(parse(case["file"].encode()), load_genesis()).failed.name == case["step"]


def test_both_record_versions_survive_the_stored_encoding():
    for file in (PUBLISHED["records"]["present"], SIGNED["record"]["verified"]["present"]):
        record = record_from_bytes(file.encode())
        assert PROVEN_RECORD.decode(PROVEN_RECORD.encode(record)) == record


def test_messages_follow_the_specified_layouts():
    record = json.loads(SIGNED["record"]["verified"]["present"])
    signature = record["signatures"][0]
    network = struct.pack(">QH", PUBLISHED["genesis"]["chain"], 0)
    read_key = bytes.fromhex(signature["read_key"])
    key_message = b"tallystick/read-key\0" + network + bytes(8) + read_key
    vote_key = Ed25519PublicKey.from_public_bytes(load_genesis().members[0].vote_key)
    vote_key.verify(bytes.fromhex(signature["key_signature"]), key_message)

    contents = msgspec.msgpack.encode([bytes.fromhex(record[name]) for name in ("key", "value")])
    block = struct.pack(">Q", 1) + bytes.fromhex(record["block"]["certificate"]["link"])
    message = b"tallystick/record\0" + network + block + sha256(contents).digest()
    Ed25519PublicKey.from_public_bytes(read_key).verify(
        bytes.fromhex(signature["signature"]), message
    )

    absence = json.loads(SIGNED["absence"]["verified"]["signed"])
    transaction = absence["transaction"]
    identity = bytes.fromhex(transaction["account"] + transaction["id"] + absence["digest"])
    deadline = struct.pack(">Q", transaction["valid_until_ms"])
    assert (b"tallystick/absent\0" + network + identity + deadline).hex() == SIGNED[
        "absent_message"
    ]
