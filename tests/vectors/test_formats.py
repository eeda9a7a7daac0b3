"""Tests that the code, the specification and the vector file agree, and that the specification is
sufficient to verify a receipt.

The second half uses no project code. It implements `docs/reference/wire-formats.md` with hashlib, a
generic msgpack decoder, public secp256k1 and Ed25519 libraries, and eth-account, so an error in the
specification fails a test.
"""

import struct
from base64 import b32decode
from hashlib import sha256
from pathlib import Path

import msgspec
import pytest
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.keywrap import aes_key_unwrap, aes_key_wrap
from eth_account.messages import encode_typed_data
from eth_utils.crypto import keccak

import formats
import receipt_vectors
from tallystick.network.proofs.json_format import receipt_from_bytes
from tallystick.network.proofs.receipts import RECEIPT
from tallystick.network.proofs.state_records import record_from_bytes, verify_record
from tallystick.network.proofs.verifier import verify_receipt
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import genesis_from_json, validate_genesis
from tallystick.network.wire.transactions import codec
from tests.vectors.independent_verifier import (
    KINDS,
    PUBLISHED,
    IndependentVerifier,
    node_hash,
    parse_type_string,
    root_by_index,
    root_by_size,
    tagged_hash,
)

RECEIPTS = ("receipt_settled", "receipt_rejected", "receipt_anchored", "receipt_epoch_1")


def load_receipt(name: str) -> bytes:
    """Return a published receipt. The newest protocol level issues those of version 2."""
    if name != "version_2":
        return bytes.fromhex(PUBLISHED["block"][name])
    cases = msgspec.json.decode(receipt_vectors.VECTORS.read_bytes())["receipts"]
    files = {case["name"]: case.get("file") for case in cases}
    file = files["version 2: a payment settles, with its findings"]
    return RECEIPT.encode(receipt_from_bytes(file.encode()))


def test_generated_vectors_match_published_file() -> None:
    """After an intentional change, run `.venv/bin/python scripts/formats.py` and increment the
    format version.
    """
    assert formats.encode_vectors_file(formats.vectors()) == formats.VECTORS.read_bytes()


def test_specification_page_matches_vectors() -> None:
    page = formats.PAGE.read_text("utf-8")
    assert formats.fill_page(page, formats.vectors()) == page
    assert page.count("```vectors") == 21


def test_example_genesis_is_valid() -> None:
    genesis = genesis_from_json(PUBLISHED["genesis"]["file"].encode())
    assert validate_genesis(genesis) == []


@pytest.mark.parametrize("name", RECEIPTS)
def test_verifier_accepts_published_receipts(name: str) -> None:
    genesis = genesis_from_json(PUBLISHED["genesis"]["file"].encode())
    receipt = RECEIPT.decode(bytes.fromhex(PUBLISHED["block"][name]))
    verification = verify_receipt(receipt, genesis)
    assert verification.ok, verification.failed


@pytest.mark.parametrize("name", ["present", "absent"])
def test_verifier_accepts_published_records(name: str) -> None:
    record = record_from_bytes(PUBLISHED["records"][name].encode())
    verification = verify_record(record, genesis_from_json(PUBLISHED["genesis"]["file"].encode()))
    assert verification.ok, verification.failed
    assert (record.value is None) == (name == "absent")


def test_published_receipt_file_matches_encoding() -> None:
    receipt = receipt_from_bytes(PUBLISHED["block"]["receipt_rejected_file"].encode())
    assert RECEIPT.encode(receipt).hex() == PUBLISHED["block"]["receipt_rejected"]


def test_invalid_transactions_give_published_reasons() -> None:
    assert len(PUBLISHED["refused"]) == 8
    for name, (reason, raw) in PUBLISHED["refused"].items():
        with pytest.raises(Refused) as exc_info:
            codec.decode(bytes.fromhex(raw))
        assert exc_info.value.reason.code == reason, name


# Independent implementation, based only on the specification.


def test_chain_id_and_root_accounts_follow_specification() -> None:
    reader = IndependentVerifier(PUBLISHED)
    assert reader.hash.hex() == PUBLISHED["genesis"]["hash"]
    assert reader.chain == PUBLISHED["genesis"]["chain"]
    for participant, account in PUBLISHED["genesis"]["root_accounts"].items():
        assert reader.account(int(participant), 0).hex() == account


@pytest.mark.parametrize("name", KINDS.values())
def test_digest_of_every_kind_follows_specification(name: str) -> None:
    vector = PUBLISHED["transactions"][name]
    transaction = msgspec.msgpack.decode(bytes.fromhex(vector["raw"]))
    assert IndependentVerifier(PUBLISHED).digest(transaction).hex() == vector["digest"]


@pytest.mark.parametrize("name", RECEIPTS)
def test_independent_verifier_accepts_published_receipts(name: str) -> None:
    receipt = msgspec.msgpack.decode(bytes.fromhex(PUBLISHED["block"][name]))
    assert IndependentVerifier(PUBLISHED).receipt(receipt) == (
        2 if name == "receipt_rejected" else 1
    )


@pytest.mark.parametrize("name", [*RECEIPTS, "version_2"])
def test_both_verifiers_reject_corrupted_receipts(name: str) -> None:
    """The project's verifier and the independent one must both reject every corrupted receipt."""
    reader, original = IndependentVerifier(PUBLISHED), load_receipt(name)
    genesis = genesis_from_json(PUBLISHED["genesis"]["file"].encode())
    assert reader.receipt(msgspec.msgpack.decode(original))
    assert verify_receipt(RECEIPT.decode(original), genesis).ok
    expected_errors = (
        AssertionError,
        ValueError,
        TypeError,
        LookupError,
        struct.error,
        InvalidSignature,
    )
    for offset in range(0, len(original), 7):
        corrupted = original[:offset] + bytes([original[offset] ^ 1]) + original[offset + 1 :]
        with pytest.raises(expected_errors):
            reader.receipt(msgspec.msgpack.decode(corrupted))
        try:
            assert not verify_receipt(RECEIPT.decode(corrupted), genesis).ok, offset
        except Refused:
            continue


def test_state_proofs_follow_specification() -> None:
    state = PUBLISHED["state"]
    for leaf in state["leaves"]:
        key, value, blind = (bytes.fromhex(leaf[name]) for name in ("key", "value", "blind"))
        computed = tagged_hash("leaf", blind, struct.pack(">H", len(key)), key, value)
        assert (sha256(key).hexdigest(), computed.hex()) == (leaf["key_hash"], leaf["leaf"])
    seed = bytes.fromhex(state["blind"]["seed"])
    assert tagged_hash("blind", seed, struct.pack(">Q", 7)).hex() == state["blind"]["blind"]
    entries = sorted(bytes.fromhex(leaf["key_hash"] + leaf["leaf"]) for leaf in state["leaves"])
    assert tagged_hash("bucket", *entries).hex() == state["bucket_root"]
    assert tagged_hash("bucket").hex() == state["empty_root"]
    account = bytes.fromhex(state["leaves"][1]["key_hash"])
    absent = sha256(bytes.fromhex(state["split"]["absent_key"])).digest()
    for key, name in ((account, "proof_of_account"), (absent, "proof_of_absence")):
        bucket, steps = msgspec.msgpack.decode(bytes.fromhex(state["split"][name]))
        keys = [bucket[offset : offset + 32] for offset in range(0, len(bucket), 64)]
        assert (key in keys) is (name == "proof_of_account")
        assert all(bucket_key.hex().startswith(key.hex()[: len(steps)]) for bucket_key in keys)
        current_hash = tagged_hash("bucket", bucket)
        for depth in reversed(range(len(steps))):
            count, siblings = steps[depth]
            offset = 32 * int(key.hex()[depth], 16)
            current_hash = tagged_hash(
                "inner",
                struct.pack(">Q", count),
                siblings[:offset],
                current_hash,
                siblings[offset:],
            )
        assert current_hash.hex() == state["split"]["root"]


def test_published_validator_signatures_verify() -> None:
    key = Ed25519PublicKey.from_public_bytes(IndependentVerifier(PUBLISHED).vote_keys[0])
    vectors = PUBLISHED["block"]["signed"]
    assert len(vectors) == 9
    for name, vector in vectors.items():
        message = bytes.fromhex(vector["message"])
        key.verify(bytes.fromhex(vector["signature"]), message)
        chain, lane = struct.unpack_from(">QH", message, message.index(b"\0") + 1)
        assert (chain, lane) == (PUBLISHED["genesis"]["chain"], 0), name


def test_merkle_roots_and_paths_follow_specification() -> None:
    merkle = PUBLISHED["merkle"]
    leaves = [sha256(b"\x00" + bytes.fromhex(entry)).digest() for entry in merkle["entries"]]
    root = node_hash(
        node_hash(node_hash(leaves[0], leaves[1]), node_hash(leaves[2], leaves[3])), leaves[4]
    )
    assert root.hex() == merkle["root"]
    for index, name in ((2, "path_of_2"), (4, "path_of_4")):
        path = [bytes.fromhex(sibling) for sibling in merkle[name]]
        assert root_by_index(leaves[index], index, path) == root
        assert root_by_size(leaves[index], index, 5, path) == root
    assert Path(formats.VECTORS).name == "formats.json"


def test_encrypted_segment_follows_specification() -> None:
    segment = PUBLISHED["segment"]
    key, plain, file = (
        bytes.fromhex(segment[name]) for name in ("key_encryption_key", "plain", "sealed")
    )
    header, wrapped, sealed = file[:29], file[29:69], file[69:]
    assert header[:21] == b"tallystick-segment/1\n"
    label = sha256(b"tallystick key-encryption key").digest()
    assert header[21:] == sha256(aes_key_wrap(key, label)).digest()[:8]
    data_key = aes_key_unwrap(key, wrapped)
    assert data_key.hex() == segment["data_key"]
    assert AESGCM(data_key).decrypt(bytes(12), sealed, header + segment["name"].encode()) == plain
    assert msgspec.msgpack.decode(plain) == [[b"m/final", bytes(40)]]


@pytest.mark.parametrize("name", ["manual", "split"])
def test_request_v2_commitment_follows_specification(name: str) -> None:
    vector = PUBLISHED["request"][name]
    base32_text = vector["text"].partition(":")[2]
    raw = b32decode(base32_text + "=" * (-len(base32_text) % 8))[:-4]
    version, chain, badge, *terms, key, signature = msgspec.msgpack.decode(raw)
    committed = msgspec.msgpack.encode([version, chain, badge[0], *terms])
    commitment = tagged_hash("payment-request", committed)
    assert (commitment.hex(), bool(key)) == (vector["commitment"], name == "split")
    if key:
        types = (
            parse_type_string("SplitRequest(string asset,Share[] shares,bytes32 commitment)"),
            parse_type_string("Share(address account,uint256 amountMinor)"),
        )
        shares = [{"account": account, "amountMinor": minor} for account, minor in terms[-1]]
        typed = encode_typed_data(
            {"name": "Tallystick", "version": "1", "chainId": chain},
            {
                name: [
                    {"type": field_type, "name": field_name} for field_type, field_name in fields
                ]
                for name, fields in types
            },
            {"asset": terms[0], "shares": shares, "commitment": commitment},
        )
        digest = keccak(b"\x19\x01" + typed.header + typed.body)
        IndependentVerifier(PUBLISHED).verify_signatures([[0, key, signature]], digest)


def test_shared_message_root_follows_specification() -> None:
    vector = PUBLISHED["message"]
    tag = b"tallystick/shared-message"
    data = bytes([len(tag)]) + tag + bytes.fromhex(vector["salt"] + vector["content_hash"])
    assert sha256(data).hexdigest() == vector["root"]
