"""Test vectors for checkpoints: a checkpoint document, its signed note, the tiles of its log, and
invalid documents.
"""

from hashlib import sha256
from typing import Any

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from msgspec.structs import replace

from tallystick.network.proofs.checkpoints import (
    FORMAT,
    Checkpoint,
    CheckpointDocument,
    Statement,
    StoredCheckpoint,
    bitmap_of,
    document_to_bytes,
    note_of,
    origin_of,
    verify_checkpoint,
)
from tallystick.network.proofs.log_tiles import tiles_of
from tallystick.network.proofs.merkle import Log, leaf_hash
from tallystick.network.proofs.quorum_certificates import CertVote
from tallystick.network.proofs.signed_notes import (
    COSIGNATURE_V1,
    Note,
    NoteKey,
    cosignature_line,
    cosignature_message,
)
from tallystick.network.proofs.validator_set import MemberSet
from tallystick.network.wire import bls
from tallystick.network.wire.errors import invariant, present
from tallystick.network.wire.ids import NodeId
from vectors.examples import LANE, Network, checkpoint_key, vote_key
from vectors.receipts import ReceiptBuilder, closing

SIZE = 300
"""The number of leaves in the example log, which gives one full tile and one partial tile."""
OLDER = 100
SIGNERS = (0, 1, 3)
WITNESS = Ed25519PrivateKey.from_private_bytes(b"\x30" * 32)
TIME_S = 1_700_000_000


def example_links() -> list[bytes]:
    """Return synthetic block hashes for the example log. The hash at height h is the SHA-256 of h
    as a u64.
    """
    return [sha256(height.to_bytes(8, "big")).digest() for height in range(SIZE)]


def signed(
    network: Network,
    statement: Statement,
    signers: tuple[int, ...],
    members: MemberSet | None = None,
) -> Checkpoint:
    """Return a checkpoint with the aggregate signature of `signers`. The validator set defaults to
    that of epoch 0.
    """
    message = statement.message(network.chain, LANE)
    total = present(
        bls.aggregate([checkpoint_key(number).sign(message) for number in signers]), "no signature"
    )
    members = members or MemberSet.from_genesis(network.genesis)
    return Checkpoint(statement, bitmap_of(members, {NodeId(each) for each in signers}), total)


def of_epoch_1(network: Network, statement: Statement) -> CheckpointDocument:
    """Return a checkpoint document for epoch 1, in which bank A's spare 101 has replaced validator
    1 and is one of the signers.
    """
    step = closing(ReceiptBuilder(network))
    members = MemberSet.of(step.members, network.genesis.engine)
    later = signed(network, replace(statement, epoch=1), (0, 2, 101), members)
    return CheckpointDocument(FORMAT, 1, later, (step,))


def checkpoint_vectors(network: Network) -> dict[str, Any]:
    """Return the checkpoint vectors for section 10 of docs/reference/wire-formats.md."""
    links = example_links()
    log = Log(map(leaf_hash, links))
    statement = Statement(0, SIZE - 1, links[-1], log.root())
    good = signed(network, statement, SIGNERS)
    members = MemberSet.from_genesis(network.genesis)
    head = statement.head(network.genesis)
    text = head.text().encode()
    votes = tuple(CertVote(NodeId(each), vote_key(0x10 + each).sign(text)) for each in SIGNERS)
    note = note_of(StoredCheckpoint(good, votes), network.genesis, members)
    witness = NoteKey("witness.example/w1", WITNESS.public_key().public_bytes_raw(), COSIGNATURE_V1)
    seen = cosignature_message(head, TIME_S)
    line = cosignature_line(witness, TIME_S, WITNESS.sign(seen))
    origin = origin_of(network.genesis)
    return {
        "message": statement.message(network.chain, LANE),
        "share_of_member_0": checkpoint_key(0).sign(statement.message(network.chain, LANE)),
        "signers": good.signers,
        "signature": good.signature,
        "file": document_to_bytes(CheckpointDocument(FORMAT, 1, good)).decode(),
        "file_epoch_1": document_to_bytes(of_epoch_1(network, statement)).decode(),
        "note": note.text(),
        "verifier_keys": [NoteKey(origin, key).vkey() for key in members.vote_keys.values()],
        "witness_key": witness.vkey(),
        "cosigned_message": seen,
        "cosigned_note": Note(head, (*note.lines, line)).text(),
        "consistency": {
            "sizes": [OLDER, SIZE],
            "roots": [log.root(OLDER), log.root()],
            "proof": list(log.consistency(OLDER, SIZE)),
        },
        "tiles": {tile.path: sha256(tile.content(log, links)).digest() for tile in tiles_of(SIZE)},
        "refused": _refused(network, statement, good),
    }


def _refused(network: Network, statement: Statement, good: Checkpoint) -> dict[str, Any]:
    """Return well-formed checkpoint documents with one defect each, and the Python verifier's
    message for each.
    """
    wrong = {
        "two of four signed": signed(network, statement, (0, 1)),
        "two signed and three are claimed": replace(
            signed(network, statement, (0, 1)), signers=good.signers
        ),
        "others signed than are claimed": replace(
            signed(network, statement, (0, 1, 2)), signers=good.signers
        ),
        "one member counts twice": replace(
            signed(network, statement, (0, 0, 1)), signers=good.signers
        ),
        "a bit is nobody's": replace(good, signers=bytes(7) + bytes([0b11011])),
        "another height": replace(good, statement=replace(statement, height=SIZE)),
        "another root": replace(good, statement=replace(statement, history_root=bytes(32))),
        "another epoch": replace(good, statement=replace(statement, epoch=1)),
        "the identity as a signature": replace(good, signature=b"\xc0" + bytes(95)),
        "another spelling of the identity": replace(good, signature=b"\xff" * 96),
        "a point outside the subgroup": replace(good, signature=outside()),
    }
    told = {}
    for name, checkpoint in wrong.items():
        document = CheckpointDocument(FORMAT, 1, checkpoint)
        failed = verify_checkpoint(document, network.genesis).failed
        sentence = present(failed, "a false checkpoint verifies").sentence
        told[name] = {"file": document_to_bytes(document).decode(), "why": sentence}
    return told


def outside() -> bytes:
    """Return the first point, by x coordinate, that is on the curve over the extension field but
    not in the subgroup G2. Wycheproof has similar test points.
    """
    from py_arkworks_bls12381 import G2Point

    for x in range(1, 1_000):
        encoded = b"\x80" + x.to_bytes(95, "big")
        try:
            point = G2Point.from_compressed_bytes_unchecked(encoded)
        except ValueError:
            continue
        if not point.is_in_subgroup():
            return encoded
    invariant(False, "no such point")
    return b""
