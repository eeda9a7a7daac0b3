"""A receipt verifier written from `docs/reference/wire-formats.md` alone."""

import struct
from hashlib import sha256
from itertools import pairwise
from typing import Any

import coincurve
import msgspec
from coincurve.ecdsa import cdata_to_der, deserialize_compact
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey
from eth_account.messages import encode_typed_data
from eth_utils.crypto import keccak

import formats

PUBLISHED: dict[str, Any] = msgspec.json.decode(formats.VECTORS.read_bytes())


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
        version, raw, outcome, transaction_path, outcome_path, block = receipt[:6]
        header, result, certificate, anchor, epochs = block
        assert (version, len(receipt), len(outcome)) in ((1, 6, 15), (2, 7, 17))
        if version == 2 and receipt[6] is not None:
            assert sha256(b"\x00" + msgspec.msgpack.encode(receipt[6])).digest() == outcome[16]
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
    29: "SetLimitSigners",
    30: "UnlinkCustomer",
}
SPEC_TYPES = read_spec_types()
TYPES_BY_KIND = {number: SPEC_TYPES[name] for number, name in KINDS.items()}
