"""Forged receipts signed by a dishonest quorum. Each must be detected by exactly one verification
step.

Each forgery has one defect, and everything that depends on it is signed as if it were correct, so a
verifier that omits the step accepts the forgery. The keys are the published example keys. Malformed
files are in `receipt_vectors`.
"""

from collections.abc import Iterator
from hashlib import sha512
from typing import Any

from coincurve import PrivateKey
from msgspec.structs import replace

from tallystick.network.proofs.quorum_certificates import CertVote
from tallystick.network.proofs.receipts import Anchor, Finding, Receipt
from tallystick.network.wire import vote_signing
from tallystick.network.wire.blocks import compute_link
from tallystick.network.wire.ids import Epoch, Height, Link, NodeId, View
from tallystick.network.wire.membership import EpochMembers, members_digest
from tallystick.network.wire.transactions import ChangeMembers, Witness
from tallystick.network.wire.vote_signing import Phase
from vectors.examples import (
    CREATED_MS,
    LANE,
    ExampleNetwork,
    example_payments,
    example_validator_changes,
    make_spend_key,
    make_vote_key,
)
from vectors.receipts import (
    FILLER,
    HELD,
    QUEUED,
    ReceiptBuilder,
    ReceiptExample,
    genesis_variants,
    make_anchored_receipt,
    make_epoch_1_receipt,
    make_epoch_step,
    with_block_changes,
    with_certificate_changes,
)


def iter_forgeries(builder: ReceiptBuilder) -> Iterator[ReceiptExample]:
    """Yield all forgeries, in the order of the verification steps."""
    yield from forge_epoch_steps(builder)
    yield from forge_blocks(builder)
    yield from forge_certificates(builder)
    yield from forge_transactions(builder)
    yield from forge_signatures(builder)
    yield from forge_merkle_paths(builder)
    yield from forge_outcomes(builder)


def forge_epoch_steps(builder: ReceiptBuilder) -> Iterator[ReceiptExample]:
    step = make_epoch_step(builder)
    members = step.members
    same_key_members = (
        members.members[0],
        replace(members.members[1], vote_key=members.members[0].vote_key),
    )
    self_certificate = builder.certificate(step.header, step.certificate.link, (0, 2, 101))
    for name, steps in {
        "the closing block names other members": (
            replace(step, members=replace(members, members=members.members[:3])),
        ),
        "the members of an epoch that is not the next one": (
            make_epoch_step_with_members(builder, replace(members, epoch=2)),
        ),
        "two members with one vote key": (
            make_epoch_step_with_members(
                builder, replace(members, members=(*same_key_members, *members.members[2:]))
            ),
        ),
        "two members with one id": (
            make_epoch_step_with_members(
                builder, replace(members, members=(members.members[0], *members.members[:3]))
            ),
        ),
        "the new members sign themselves in": (replace(step, certificate=self_certificate),),
        "an epoch that closes before it begins": (step, step),
    }.items():
        yield ReceiptExample(name, "pbft", make_epoch_1_receipt(builder, *steps), "members")
    too_early = make_epoch_1_receipt(builder, height=1)
    yield ReceiptExample("a block that is older than its epoch", "pbft", too_early, "certificate")
    without_steps = with_block_changes(make_epoch_1_receipt(builder), epochs=())
    yield ReceiptExample(
        "members of epoch 1 whom nothing leads to", "pbft", without_steps, "header"
    )


def make_epoch_step_with_members(builder: ReceiptBuilder, members: EpochMembers) -> Any:
    """Return the epoch's closing block with `members` as the next validator set, certified by the
    old validators.
    """
    step = make_epoch_step(builder)
    result = replace(step.result, next_epoch=members_digest(members))
    certificate = builder.certificate(step.header, compute_link(step.header, result))
    return replace(step, result=result, certificate=certificate, members=members)


def forge_blocks(builder: ReceiptBuilder) -> Iterator[ReceiptExample]:
    payment = builder.transfer()
    valid_receipt = builder.receipt(payment)
    anchored_receipt = make_anchored_receipt(builder)
    header_changes: dict[str, dict[str, Any]] = {
        "a header of another version": {"version": 2},
        "a block of another network": {"chain": builder.network.chain ^ 1},
        "a block of another lane": {"lane": 1},
        "a block of an epoch that nothing leads to": {"epoch": 1},
        "a block at height 0": {"height": 0},
    }
    for name, changes in header_changes.items():
        yield ReceiptExample(name, "pbft", builder.receipt(payment, None, changes), "header")
    block, anchor = valid_receipt.block, anchored_receipt.block.anchor
    assert anchor is not None
    for name, receipt in {
        "the block's time is another": with_block_changes(
            valid_receipt, header=replace(block.header, time_ms=1)
        ),
        "the state's root is another": with_block_changes(
            valid_receipt, result=replace(block.result, state_root=FILLER)
        ),
        "the later block's certificate without the later block": with_block_changes(
            anchored_receipt, anchor=None
        ),
        "a history that leads elsewhere": with_block_changes(
            anchored_receipt, anchor=replace(anchor, path=(FILLER,))
        ),
        "a history with a hash too many": with_block_changes(
            anchored_receipt, anchor=replace(anchor, path=(*anchor.path, FILLER))
        ),
        "a later block that is the block itself": with_block_changes(
            valid_receipt, anchor=Anchor(block.header, block.result, ())
        ),
    }.items():
        yield ReceiptExample(name, "pbft", receipt, "link")


def forge_certificates(builder: ReceiptBuilder) -> Iterator[ReceiptExample]:
    payment = builder.transfer()
    valid_receipt = builder.receipt(payment)
    votes = valid_receipt.block.certificate.votes
    swapped_vote = replace(votes[1], signature=votes[0].signature)
    signature = votes[0].signature
    order = 2**252 + 27742317777372353535851937790883648493
    oversized_s = (int.from_bytes(signature[32:], "little") + order).to_bytes(32, "little")
    for name, receipt in {
        "two of four sign": builder.receipt(payment, signers=(0, 2)),
        "one member signs twice": builder.receipt(payment, signers=(0, 2, 2)),
        "signers out of order": builder.receipt(payment, signers=(2, 0, 3)),
        "somebody signs who is no member": builder.receipt(payment, signers=(0, 2, 9)),
        "votes to prepare": builder.receipt(payment, phase=Phase.PREPARE),
        "votes of another epoch": builder.receipt(payment, epoch=Epoch(1)),
        "votes for another height": builder.receipt(payment, height=Height(2)),
        "votes on another parent": builder.receipt(payment, parent_link=Link(FILLER)),
        "votes of one view under the name of another": with_certificate_changes(
            valid_receipt, view=View(1)
        ),
        "a vote that another member cast": with_certificate_changes(
            valid_receipt, votes=(votes[0], swapped_vote, votes[2])
        ),
        "a vote whose s is not below the order": with_certificate_changes(
            valid_receipt,
            votes=(replace(votes[0], signature=signature[:32] + oversized_s), *votes[1:]),
        ),
        "a vote that holds only with the cofactor": with_certificate_changes(
            valid_receipt, votes=(forge_vote_with_torsion(builder, valid_receipt), *votes[1:])
        ),
    }.items():
        yield ReceiptExample(name, "pbft", receipt, "certificate")
    weak_builder = ReceiptBuilder(ExampleNetwork(genesis_variants()["weak"]))
    trivial_signature = (1).to_bytes(32, "little") + bytes(32)
    weak_receipt = weak_builder.receipt(weak_builder.transfer())
    forged_vote = replace(weak_receipt.block.certificate.votes[0], signature=trivial_signature)
    forged_receipt = with_certificate_changes(
        weak_receipt, votes=(forged_vote, *weak_receipt.block.certificate.votes[1:])
    )
    yield ReceiptExample(
        "anybody's vote for a key of small order", "weak", forged_receipt, "certificate"
    )


def forge_vote_with_torsion(builder: ReceiptBuilder, receipt: Receipt) -> CertVote:
    """Return validator 0's vote with a point of order 2 added to R, so that [8][s]B = [8](R + [k]A)
    holds but [s]B = R + [k]A does not.
    """
    certificate = receipt.block.certificate
    key = make_vote_key(0x10)
    message = vote_signing.vote_message(
        builder.network.chain,
        LANE,
        certificate.epoch,
        certificate.view,
        certificate.height,
        Phase.COMMIT,
        certificate.link,
        certificate.parent_link,
    )
    prime, order = 2**255 - 19, 2**252 + 27742317777372353535851937790883648493
    digest = bytearray(sha512(b"\x10" * 32).digest()[:32])
    digest[0], digest[31] = digest[0] & 248, digest[31] & 127 | 64
    secret = int.from_bytes(digest, "little")
    valid_signature = key.sign(message)
    public_key = key.public_key().public_bytes_raw()
    challenge = int.from_bytes(
        sha512(valid_signature[:32] + public_key + message).digest(), "little"
    )
    nonce = (int.from_bytes(valid_signature[32:], "little") - challenge * secret) % order
    # (x, y) + (0, -1) = (-x, -y), so the encoding has a different y and the opposite sign.
    point = int.from_bytes(valid_signature[:32], "little")
    y, sign = prime - point % 2**255, 1 - (point >> 255)
    commitment = (y + (sign << 255)).to_bytes(32, "little")
    challenge = int.from_bytes(sha512(commitment + public_key + message).digest(), "little")
    s = (nonce + challenge * secret) % order
    return CertVote(NodeId(0), commitment + s.to_bytes(32, "little"))


def forge_transactions(builder: ReceiptBuilder) -> Iterator[ReceiptExample]:
    opening = example_payments(builder.network)[0]
    change = example_validator_changes(builder.network)[0]
    assert isinstance(change, ChangeMembers)
    assert hasattr(opening, "keys")
    max_validity_ms = builder.network.genesis.parameters.max_validity_ms
    joining_member = change.joining[0]
    for name, transaction in {
        "a payment on another network": builder.transfer(chain=builder.network.chain ^ 1),
        "a payment on another lane": builder.transfer(lane=1),
        "a payment after its deadline": builder.transfer(valid_until_ms=CREATED_MS + 999),
        "a deadline too far ahead": builder.transfer(
            valid_until_ms=CREATED_MS + 1_001 + max_validity_ms
        ),
        "keys out of order": builder.sign(replace(opening, keys=opening.keys[::-1]), 2, 9),
        "a threshold above the keys": builder.sign(replace(opening, threshold=4), 2, 9),
        "a change of nothing": builder.sign(replace(change, leaving=(), joining=(), spares=()), 1),
        "one id leaves and joins": builder.sign(replace(change, leaving=(joining_member.id,)), 1),
        "an id leaves twice": builder.sign(replace(change, leaving=(NodeId(3), NodeId(3))), 1),
        "a member's name that does not show": builder.sign(
            replace(change, joining=(replace(joining_member, name="node-4\u200b"),)), 1
        ),
        "a member's id that is too large": builder.sign(
            replace(change, joining=(replace(joining_member, id=NodeId(1_000)),)), 1
        ),
    }.items():
        yield ReceiptExample(name, "pbft", builder.receipt(transaction), "transaction")
    payment = builder.transfer()
    for name, outcome_fields in {
        "an outcome about other bytes": {"body_id": FILLER},
        "an outcome about another digest": {"digest": FILLER},
    }.items():
        yield ReceiptExample(name, "pbft", builder.receipt(payment, outcome_fields), "identity")


def forge_signatures(builder: ReceiptBuilder) -> Iterator[ReceiptExample]:
    payment = builder.transfer()
    first, second = payment.witnesses
    order = 0xFFFFFFFFFFFFFFFFFFFFFFFFFFFFFFFEBAAEDCE6AF48A03BBFD25E8CD0364141
    high_s = (order - int.from_bytes(first.signature[32:], "big")).to_bytes(32, "big")
    digest = builder.network.digester.digest(payment)
    eleven_witnesses = sorted(
        (make_witness(make_spend_key(secret), digest) for secret in range(1, 12)),
        key=witness_sort_key,
    )
    for name, witnesses in {
        "no signature": (),
        "eleven signatures": tuple(eleven_witnesses),
        "signatures out of order": (second, first),
        "one key signs twice": (first, first),
        "a suite that nobody knows": (replace(first, suite=1), second),
        "a signature with high s": (
            replace(first, signature=first.signature[:32] + high_s),
            second,
        ),
        "a signature by another key": (replace(first, signature=second.signature), second),
        "a signature of zeros": (replace(first, signature=bytes(64)), second),
        "an r that is not below the order": (
            replace(first, signature=b"\xff" * 32 + first.signature[32:]),
            second,
        ),
        "a key that is not on the curve": (
            replace(first, key=b"\x02" + bytes(31) + b"\x05"),
            second,
        ),
        "a key in another spelling": (replace(first, key=b"\x01" + first.key[1:]), second),
    }.items():
        forged_receipt = builder.receipt(replace(payment, witnesses=witnesses))
        yield ReceiptExample(name, "pbft", forged_receipt, "signatures")


def make_witness(key: PrivateKey, digest: bytes) -> Witness:
    return Witness(0, key.public_key.format(), key.sign_recoverable(digest, hasher=None)[:64])


def witness_sort_key(witness: Witness) -> bytes:
    return witness.key


def forge_merkle_paths(builder: ReceiptBuilder) -> Iterator[ReceiptExample]:
    payment = builder.transfer()
    valid_receipt = builder.receipt(payment)
    wrong_index_receipt = builder.receipt(payment, {"index": 1})
    for name, receipt in {
        "the other place in the block": wrong_index_receipt,
        "a path to nowhere": replace(valid_receipt, transaction_path=(bytes(32),)),
        "a path with a hash too many": replace(valid_receipt, transaction_path=(FILLER, FILLER)),
        "no path": replace(valid_receipt, transaction_path=()),
    }.items():
        yield ReceiptExample(name, "pbft", receipt, "ordered")
    for name, path in {
        "an outcome's path to nowhere": (bytes(32),),
        "an outcome's path with a hash too few": (),
    }.items():
        yield ReceiptExample(name, "pbft", replace(valid_receipt, outcome_path=path), "executed")


def forge_outcomes(builder: ReceiptBuilder) -> Iterator[ReceiptExample]:
    payment = builder.transfer()
    opening = example_payments(builder.network)[0]
    late_payment = builder.transfer(settle_by_ms=CREATED_MS + 999)
    hold_findings = (Finding(1, 1, 2, 1, 0, 0),)
    payment_cases: dict[str, dict[str, Any]] = {
        "an outcome of another version": {"version": 2},
        "an outcome of another lane": {"lane": 1},
        "an outcome of another height": {"height": 2},
        "an outcome about another kind": {"kind": 2},
        "an outcome about another account": {"account": bytes(20)},
        "an outcome about another id": {"id": bytes(32)},
        "settled, but not finally": {"final": False},
        "queued, and that finally": QUEUED | {"final": True},
        "held, and that finally": HELD | {"final": True},
        "queued for no reason": QUEUED | {"reason": 0},
        "queued for what no money changes": QUEUED | {"reason": 103},
        "queued, though the keys are a stranger's": QUEUED | {"reason": 101},
        "queued, though a rule holds it": QUEUED | {"findings": hold_findings},
        "held, though no rule says so": HELD | {"findings": ()},
        "held, though a rule rejects it": HELD
        | {"findings": (Finding(1, 1, 3, 1, 0, 0), *hold_findings)},
        "held for want of money": HELD | {"reason": 105},
        "a queued payment that opens an account": QUEUED | {"opened": bytes(20)},
        "settled, with a reason not to": {"reason": 105},
        "settled, though a rule holds it": {"findings": hold_findings},
        "rejected without a reason": {"status": 2},
        "rejected for a reason that no ledger gives": {"status": 2, "reason": 8},
        "a payment that opens an account": {"opened": bytes(20)},
    }
    opening_cases: dict[str, dict[str, Any]] = {
        "an opening without an account": {},
        "an opening with half an account": {"opened": bytes(10)},
        "a rejected opening with an account": {"status": 2, "reason": 108, "opened": bytes(20)},
    }
    for name, outcome_fields in payment_cases.items():
        yield ReceiptExample(name, "pbft", builder.receipt(payment, outcome_fields), "outcome")
    yield ReceiptExample(
        "settled after its settle_by_ms", "pbft", builder.receipt(late_payment), "outcome"
    )
    yield ReceiptExample(
        "queued after its settle_by_ms", "pbft", builder.receipt(late_payment, QUEUED), "outcome"
    )
    queued_opening = builder.receipt(opening, QUEUED)
    yield ReceiptExample("an opening that waits for money", "pbft", queued_opening, "outcome")
    for name, outcome_fields in opening_cases.items():
        yield ReceiptExample(name, "pbft", builder.receipt(opening, outcome_fields), "outcome")
    unknown_version = replace(builder.receipt(payment), version=2)
    yield ReceiptExample("a receipt of another version", "pbft", unknown_version, "outcome")
