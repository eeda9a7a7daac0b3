"""Tests that the code, the specification and the vector file agree, and that the specification is
sufficient to verify a receipt.

The second half uses no project code. It implements `docs/reference/wire-formats.md` with hashlib, a
generic msgpack decoder, public secp256k1 and Ed25519 libraries, and eth-account, so an error in the
specification fails a test.
"""

import struct
from base64 import b32decode
from hashlib import sha256
from itertools import pairwise
from pathlib import Path
from typing import Any

import coincurve
import msgspec
import pytest
from coincurve.ecdsa import cdata_to_der, deserialize_compact
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.keywrap import aes_key_unwrap, aes_key_wrap
from eth_account.messages import encode_typed_data
from eth_utils.crypto import keccak

import formats
from tallystick.network.proofs.json_format import receipt_from_bytes
from tallystick.network.proofs.receipts import RECEIPT
from tallystick.network.proofs.state_records import record_from_bytes, verify_record
from tallystick.network.proofs.verifier import verify_receipt
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import genesis_from_json, validate_genesis
from tallystick.network.wire.transactions import codec

PUBLISHED: dict[str, Any] = msgspec.json.decode(formats.VECTORS.read_bytes())
RECEIPTS = ("receipt_settled", "receipt_rejected", "receipt_anchored", "receipt_epoch_1")


def test_generated_vectors_match_published_file() -> None:
    """After an intentional change, run `.venv/bin/python scripts/formats.py` and increment the
    format version.
    """
    assert formats.encode_vectors_file(formats.vectors()) == formats.VECTORS.read_bytes()


def test_specification_page_matches_vectors() -> None:
    page = formats.PAGE.read_text("utf-8")
    assert formats.fill_page(page, formats.vectors()) == page
    assert page.count("```vectors") == 20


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


def tagged_hash(tag: str, *data: bytes) -> bytes:
    name = f"tallystick/{tag}".encode()
    return sha256(bytes([len(name)]) + name + b"".join(data)).digest()


def node_hash(left: bytes, right: bytes) -> bytes:
    return sha256(b"\x01" + left + right).digest()


def root_by_index(leaf: bytes, index: int, path: list[bytes]) -> bytes:
    for remaining in range(len(path), 0, -1):
        sibling = path[-remaining]
        if index % 2 == 0 and index.bit_count() < remaining:
            leaf = node_hash(leaf, sibling)
        else:
            while index and index % 2 == 0:
                index //= 2
            leaf = node_hash(sibling, leaf)
        index //= 2
    assert index == 0
    return leaf


def root_by_size(leaf: bytes, index: int, size: int, path: list[bytes]) -> bytes:
    """Compute the root from an inclusion proof, as in RFC 9162 section 2.1.3.2."""
    last = size - 1
    for sibling in path:
        assert last > 0
        if index % 2 or index == last:
            leaf = node_hash(sibling, leaf)
            while index % 2 == 0 and index:
                index, last = index // 2, last // 2
        else:
            leaf = node_hash(leaf, sibling)
        index, last = index // 2, last // 2
    assert last == 0
    return leaf


class IndependentVerifier:
    """An independent receipt verifier that follows the specification section by section."""

    def __init__(self, published: dict[str, Any]) -> None:
        encoded = bytes.fromhex(published["genesis"]["encoded"])
        self.genesis = msgspec.msgpack.decode(encoded)
        self.hash = tagged_hash("genesis", encoded)
        number = int.from_bytes(tagged_hash("chain-id", self.hash)[:8], "big")
        self.chain = 1 + number % (2**52 - 1)
        self.verify_epochs([])

    def verify_epochs(self, epochs: list[Any]) -> None:
        """Verify the epoch steps and load the resulting validator set."""
        self.epoch, closed_height = 0, 0
        self.vote_keys = {member[0]: member[3] for member in self.genesis[6]}
        for header, result, certificate, members in epochs:
            assert header[4] > closed_height
            closed_height = header[4]
            self.verify_certificate(certificate, header, self.compute_link(header, result))
            assert result[2] == tagged_hash("members", msgspec.msgpack.encode(members))
            self.epoch += 1
            assert members[0] == self.epoch
            self.vote_keys = {member[0]: member[3] for member in members[1]}

    def account(self, participant: int, serial: int) -> bytes:
        return tagged_hash("account-id", struct.pack(">QIQ", self.chain, participant, serial))[:20]

    def compute_link(self, header: list[Any], result: list[Any]) -> bytes:
        assert header[:4] == [1, self.chain, self.genesis[2], self.epoch]
        assert header[4] >= 1
        block = tagged_hash("block", msgspec.msgpack.encode(header))
        return tagged_hash("link", block, tagged_hash("result", msgspec.msgpack.encode(result)))

    def verify_certificate(self, certificate: list[Any], header: list[Any], link: bytes) -> None:
        phase, epoch, view, height, signed_link, parent, votes = certificate
        expected = (2, self.epoch, header[4], link, header[5])
        assert (phase, epoch, height, signed_link, parent) == expected
        message = b"tallystick/vote\0" + struct.pack(
            ">QHQQQB32s32s",
            self.chain,
            self.genesis[2],
            epoch,
            view,
            height,
            phase,
            signed_link,
            parent,
        )
        assert all(a[0] < b[0] for a, b in pairwise(votes))
        assert 3 * len(votes) >= 2 * len(self.vote_keys)
        for signer, signature in votes:
            Ed25519PublicKey.from_public_bytes(self.vote_keys[signer]).verify(signature, message)

    def digest(self, transaction: list[Any]) -> bytes:
        name, fields = TYPES_BY_KIND[transaction[0]]
        signed_values = transaction[2 : 2 + len(fields)]  # excludes attestations and signatures
        nested_types = [kind[:-2] for kind, _ in fields if kind[:-2] in SPEC_TYPES]
        nested_types += [
            kind[:-2]
            for nested in nested_types
            for kind, _ in SPEC_TYPES[nested][1]
            if kind[:-2] in SPEC_TYPES
        ]
        types = {
            type_name: SPEC_TYPES[type_name][1]
            for type_name in ("EIP712Domain", name, *nested_types)
        }
        signable = encode_typed_data(
            full_message={
                "types": {
                    type_name: [{"type": kind, "name": field} for kind, field in type_fields]
                    for type_name, type_fields in types.items()
                },
                "primaryType": name,
                "domain": {
                    "name": "Tallystick",
                    "version": "1",
                    "chainId": self.chain,
                    "salt": self.hash,
                },
                "message": build_typed_message(fields, signed_values),
            }
        )
        return bytes(keccak(b"\x19\x01" + signable.header + signable.body))

    def receipt(self, receipt: list[Any]) -> int:
        """Run every check in section 9 and return the transaction's status."""
        version, raw, outcome, transaction_path, outcome_path, block = receipt
        header, result, certificate, anchor, epochs = block
        assert version == 1
        self.verify_epochs(epochs)
        link = self.compute_link(header, result)
        if anchor is None:
            self.verify_certificate(certificate, header, link)
        else:
            anchor_header, anchor_result, path = anchor
            self.verify_certificate(
                certificate, anchor_header, self.compute_link(anchor_header, anchor_result)
            )
            leaf = sha256(b"\x00" + link).digest()
            assert root_by_size(leaf, header[4], anchor_header[4], path) == anchor_header[6]
        transaction = msgspec.msgpack.decode(raw)
        assert msgspec.msgpack.encode(transaction) == raw
        body_id, digest = sha256(b"\x00" + raw).digest(), self.digest(transaction)
        _, lane, height, index, cause, *rest = outcome
        assert (lane, height, cause) == (header[2], header[4], 0)
        kind, account, payment_id = transaction[0], transaction[3], transaction[4]
        assert rest[:5] == [body_id, digest, kind, account, payment_id]
        self.verify_signatures(transaction[-1], digest)
        assert root_by_index(body_id, index, transaction_path) == header[9]
        leaf = sha256(b"\x00" + msgspec.msgpack.encode(outcome)).digest()
        assert root_by_index(leaf, index, outcome_path) == result[1]
        status, final, reason = rest[5:8]
        assert final
        assert (status == 1) == (reason == 0)
        return int(status)

    def verify_signatures(self, witnesses: list[Any], digest: bytes) -> None:
        assert witnesses
        assert all(a[1] < b[1] for a, b in pairwise(witnesses))
        for suite, key, signature in witnesses:
            assert suite == 0
            der = cdata_to_der(deserialize_compact(signature))
            assert coincurve.PublicKey(key).verify(der, digest, hasher=None)


def build_typed_message(fields: list[tuple[str, str]], values: list[Any]) -> dict[str, Any]:
    """Map field names to values, converting lists of structs recursively."""
    message: dict[str, Any] = {}
    for (kind, name), value in zip(fields, values, strict=True):
        struct_type = SPEC_TYPES.get(kind[:-2])
        message[name] = (
            value
            if struct_type is None
            else [build_typed_message(struct_type[1], item) for item in value]
        )
    return message


def parse_type_string(type_string: str) -> tuple[str, list[tuple[str, str]]]:
    name, _, inner = type_string.rstrip(")").partition("(")
    pairs = [field.split(" ") for field in inner.split(",")]
    return name, [(kind, field) for kind, field in pairs]


def read_spec_types() -> dict[str, tuple[str, list[tuple[str, str]]]]:
    """Parse the EIP-712 type strings from the specification."""
    lines = formats.PAGE.read_text("utf-8").splitlines()
    names = (
        "EIP712Domain",
        *KINDS.values(),
        "Member",
        "Spare",
        "CheckpointKey",
        "Ready",
        "NewLimit",
        "NewTier",
        "NewAsset",
        "NewRole",
        "TwoAbove",
        "SigningLimit",
        "LimitSet",
        "LimitRow",
        "Leg",
        "BusinessDay",
    )
    prefixes = tuple(f"{name}(" for name in names)
    definitions = [line[: line.index(")") + 1] for line in lines if line.startswith(prefixes)]
    return {name: (name, fields) for name, fields in map(parse_type_string, definitions)}


KINDS = {
    1: "OpenAccount",
    2: "Issue",
    3: "Transfer",
    4: "ChangeMembers",
    5: "ActivateSpare",
    6: "ReplaceKeys",
    7: "RaiseLevel",
    8: "Change",
    9: "Payment",
    10: "Decide",
    11: "Attest",
    12: "Appoint",
    14: "ChangePolicy",
    15: "LinkCustomer",
    16: "Restrict",
    17: "Seize",
    18: "Instruction",
    19: "Resolve",
    20: "Redeem",
    21: "ManageQueue",
    22: "SetCalendar",
    23: "ExtendDay",
    24: "ReplaceSeed",
    25: "SetSigningLimits",
    26: "ChangeBank",
    27: "ChangeAsset",
    28: "LiftEpochLimit",
}
SPEC_TYPES = read_spec_types()
TYPES_BY_KIND = {number: SPEC_TYPES[name] for number, name in KINDS.items()}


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


@pytest.mark.parametrize("name", RECEIPTS)
def test_both_verifiers_reject_corrupted_receipts(name: str) -> None:
    """The project's verifier and the independent one must both reject every corrupted receipt."""
    reader, original = IndependentVerifier(PUBLISHED), bytes.fromhex(PUBLISHED["block"][name])
    genesis = genesis_from_json(PUBLISHED["genesis"]["file"].encode())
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
