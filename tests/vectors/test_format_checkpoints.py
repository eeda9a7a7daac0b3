"""Tests the published checkpoint with an independent verifier based only on the specification.

That verifier uses hashlib, py-ecc and a public Ed25519 library, and no project code. The remaining
tests check that the project's verifier accepts the published document and rejects the invalid ones
with the published messages.
"""

import struct
from base64 import b64decode, b64encode
from hashlib import sha256
from typing import Any

import msgspec
import pytest
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey
from py_ecc.bls.ciphersuites import G2ProofOfPossession

import formats
from tallystick.network.proofs.checkpoints import (
    checkpoint_from_bytes,
    checkpoint_to_bytes,
    verify_checkpoint,
    verify_signed_note,
)
from tallystick.network.proofs.signed_notes import parse_note, parse_vkey, verify_note_signatures
from tallystick.network.proofs.validator_set import MemberSet
from tallystick.network.wire.genesis import genesis_from_json

PUBLISHED: dict[str, Any] = msgspec.json.decode(formats.VECTORS.read_bytes())
CHECKPOINT_VECTORS: dict[str, Any] = PUBLISHED["checkpoint"]
GENESIS: dict[str, Any] = msgspec.json.decode(PUBLISHED["genesis"]["file"])
POP: Any = G2ProofOfPossession


# -- independent implementation --


def verifies_independently(file: str) -> bool:
    """Verify a checkpoint as in section 10, except for the epoch steps, which are the same as for
    receipts.

    Proofs of possession are slow, so they are checked separately.
    """
    document = msgspec.json.decode(file)
    checkpoint, epochs = document["checkpoint"], document["epochs"]
    statement = checkpoint["statement"]
    keys = {entry["member"]: bytes.fromhex(entry["key"]) for entry in GENESIS["checkpoint_keys"]}
    if epochs:
        membership = epochs[-1]["members"]
        member_keys = zip(membership["members"], membership["checkpoint_keys"], strict=True)
        keys = {member["id"]: bytes.fromhex(key) for member, key in member_keys}
    ids = sorted(keys)
    bits = int(checkpoint["signers"], 16)
    signers = [member for position, member in enumerate(ids) if bits >> position & 1]
    if (
        bits >> len(ids)
        or len(signers) < -(-2 * len(ids) // 3)
        or statement["epoch"] != len(epochs)
    ):
        return False
    link, root = bytes.fromhex(statement["link"]), bytes.fromhex(statement["history_root"])
    tag = b"tallystick/checkpoint\0"
    position = struct.pack(
        ">QHQQ", PUBLISHED["genesis"]["chain"], GENESIS["lane"], len(epochs), statement["height"]
    )
    message = tag + position + link + root
    signature = bytes.fromhex(checkpoint["signature"])
    return bool(POP.FastAggregateVerify([keys[signer] for signer in signers], message, signature))


def test_py_ecc_verifies_published_checkpoints() -> None:
    assert verifies_independently(CHECKPOINT_VECTORS["file"])
    assert verifies_independently(CHECKPOINT_VECTORS["file_epoch_1"])
    entry = GENESIS["checkpoint_keys"][2]
    assert POP.PopVerify(bytes.fromhex(entry["key"]), bytes.fromhex(entry["possession"]))


@pytest.mark.parametrize("name", sorted(CHECKPOINT_VECTORS["refused"]))
def test_both_verifiers_reject_invalid_checkpoints(name: str) -> None:
    case = CHECKPOINT_VECTORS["refused"][name]
    document = checkpoint_from_bytes(case["file"].encode())
    verification = verify_checkpoint(
        document, genesis_from_json(PUBLISHED["genesis"]["file"].encode())
    )
    assert verification.failed is not None
    assert verification.failed.sentence == case["why"]
    assert not verifies_independently(case["file"])


def test_note_has_quorum_and_witness_signatures() -> None:
    text, _, lines = CHECKPOINT_VECTORS["cosigned_note"].rpartition("\n\n")
    text += "\n"
    origin, size, root, end = text.split("\n")
    assert origin == f"tallystick/{PUBLISHED['genesis']['hash']}/{GENESIS['lane']}"
    assert end == ""
    statement = msgspec.json.decode(CHECKPOINT_VECTORS["file"])["checkpoint"]["statement"]
    assert int(size) == statement["height"] + 1
    assert b64decode(root).hex() == statement["history_root"]
    keys = {}
    for member in GENESIS["members"]:
        key = bytes.fromhex(member["vote_key"])
        keys[sha256(origin.encode() + b"\n\x01" + key).digest()[:4]] = key
    validator_signatures = 0
    for line in lines.splitlines():
        dash, name, encoded = line.split(" ")
        raw = b64decode(encoded)
        assert dash == "\u2014"
        if name == origin:
            Ed25519PublicKey.from_public_bytes(keys[raw[:4]]).verify(raw[4:], text.encode())
            validator_signatures += 1
        else:
            _, _, vkey = CHECKPOINT_VECTORS["witness_key"].split("+", 2)
            time_s = int.from_bytes(raw[4:12], "big")
            message = f"cosignature/v1\ntime {time_s}\n{text}".encode()
            assert message.hex() == CHECKPOINT_VECTORS["cosigned_message"]
            Ed25519PublicKey.from_public_bytes(b64decode(vkey)[1:]).verify(raw[12:], message)
    assert validator_signatures == 3


def test_tiles_are_independently_reproducible() -> None:
    links = [sha256(struct.pack(">Q", height)).digest() for height in range(300)]
    leaves = [sha256(b"\0" + link).digest() for link in links]
    level = leaves[:256]
    while len(level) > 1:
        pairs = zip(level[::2], level[1::2], strict=True)
        level = [sha256(b"\1" + left + right).digest() for left, right in pairs]
    tiles = {
        "tile/0/000": b"".join(leaves[:256]),
        "tile/0/001.p/44": b"".join(leaves[256:]),
        "tile/1/000.p/1": level[0],
        "tile/entries/000": b"".join(b"\0\x20" + link for link in links[:256]),
        "tile/entries/001.p/44": b"".join(b"\0\x20" + link for link in links[256:]),
    }
    assert {path: sha256(data).hexdigest() for path, data in tiles.items()} == CHECKPOINT_VECTORS[
        "tiles"
    ]


# -- the project's verifier --


def test_verifier_accepts_published_checkpoints_and_note() -> None:
    genesis = genesis_from_json(PUBLISHED["genesis"]["file"].encode())
    for file in (CHECKPOINT_VECTORS["file"], CHECKPOINT_VECTORS["file_epoch_1"]):
        document = checkpoint_from_bytes(file.encode())
        verification = verify_checkpoint(document, genesis)
        assert (verification.ok, verification.height) == (True, 299)
        assert checkpoint_to_bytes(document).decode() == file
    note = parse_note(CHECKPOINT_VECTORS["cosigned_note"].encode())
    assert verify_signed_note(note, genesis, MemberSet.from_genesis(genesis)) == [0, 1, 3]
    witness = parse_vkey(CHECKPOINT_VECTORS["witness_key"])
    assert verify_note_signatures(note, [witness]) == [witness]
    assert b64encode(note.head.root).decode() in CHECKPOINT_VECTORS["note"]


def test_note_signature_fails_for_other_tree_size() -> None:
    tampered = CHECKPOINT_VECTORS["note"].replace("\n300\n", "\n301\n")
    vkey = CHECKPOINT_VECTORS["verifier_keys"][0]
    raw = b64decode(tampered.splitlines()[-1].split(" ")[2])
    text = tampered.rpartition("\n\n")[0] + "\n"
    key = b64decode(vkey.split("+", 2)[2])[1:]
    with pytest.raises(InvalidSignature):
        Ed25519PublicKey.from_public_bytes(key).verify(raw[4:], text.encode())
