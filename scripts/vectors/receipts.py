"""Builds valid receipts of every kind, as test vectors for other verifier implementations.

Forged receipts are in `vectors.forgeries`, and malformed files are in `receipt_vectors`.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from hashlib import sha256
from typing import Any, Final

from msgspec.structs import replace

from tallystick.network.proofs.merkle import Log, Tree, leaf_hash
from tallystick.network.proofs.quorum_certificates import Certificate, CertVote
from tallystick.network.proofs.receipts import (
    OUTCOME,
    Anchor,
    BlockProof,
    EpochStep,
    Finding,
    Outcome,
    Receipt,
)
from tallystick.network.proofs.state_proof import EMPTY_ROOT
from tallystick.network.wire import vote_signing
from tallystick.network.wire.blocks import Header, Result, compute_link, genesis_link
from tallystick.network.wire.genesis import Genesis
from tallystick.network.wire.ids import Epoch, Height, Link, NodeId, View
from tallystick.network.wire.membership import members_digest
from tallystick.network.wire.transactions import Transaction, Transfer
from tallystick.network.wire.transactions.codec import body_id, encode, kind_number
from tallystick.network.wire.vote_signing import Phase
from vectors.examples import (
    CREATED_MS,
    LANE,
    ExampleNetwork,
    example_epoch_1_members,
    example_genesis,
    example_key_rotation,
    example_payments,
    example_validator_changes,
    make_vote_key,
)

QUORUM: Final = (0, 2, 3)
U63_MAX: Final = 2**63 - 1
FILLER: Final = sha256(b"another transaction of the block").digest()
QUEUED: Final = {"status": 4, "final": False, "reason": 105}
HELD: Final = {"status": 5, "final": False, "reason": 121, "findings": (Finding(4, 1, 2, 7, 5, 0),)}
"""The fields of the interim outcomes: queued for INSUFFICIENT_FUNDS, and held for ROLLING_TOTAL
because rule R04 returns HOLD.
"""


@dataclass(frozen=True, slots=True)
class ReceiptExample:
    """A test receipt, the name of the genesis file to verify it against, and the step that must
    fail (None if it is valid).
    """

    name: str
    genesis: str
    receipt: Receipt
    fails: str | None = None


def genesis_variants() -> dict[str, Genesis]:
    """Return three genesis documents: the published example, a Raft variant, and one in which
    validator 0's vote key has small order.
    """
    pbft = example_genesis()
    weak_member = replace(pbft.members[0], vote_key=(1).to_bytes(32, "little"))
    return {
        "pbft": pbft,
        "raft": replace(pbft, engine="raft"),
        "weak": replace(pbft, members=(weak_member, *pbft.members[1:])),
    }


@dataclass(frozen=True, slots=True)
class ReceiptBuilder:
    """Builds blocks, certificates and receipts for one network, signed by any chosen validators."""

    network: ExampleNetwork

    def sign(self, transaction: Transaction, *secrets: int) -> Transaction:
        return self.network.sign(transaction, *secrets)

    def transfer(self, **changes: Any) -> Transfer:
        """Return the example transfer with `changes` applied, signed by bank A."""
        payment = replace(example_payments(self.network)[2], **changes)
        signed = self.network.sign(payment, 2, 9)
        assert isinstance(signed, Transfer)
        return signed

    def outcome(self, transaction: Transaction, **changes: Any) -> Outcome:
        """Return an outcome for `transaction`. By default it is settled at height 1, index 0."""
        default_outcome = Outcome(
            version=1,
            lane=LANE,
            height=1,
            index=0,
            cause=0,
            body_id=body_id(encode(transaction)),
            digest=self.network.digester.digest(transaction),
            kind=kind_number(transaction),
            account=transaction.account,
            id=transaction.id,
            status=1,
            final=True,
            reason=0,
        )
        return replace(default_outcome, **changes)

    def block(
        self, body: bytes, outcome: Outcome, **changes: Any
    ) -> tuple[Header, Result, Tree, Tree]:
        """Build a block of two transactions, with `body` first. Return its header, result and both
        Merkle trees.
        """
        transaction_tree = Tree([body, FILLER])
        outcome_tree = Tree([leaf_hash(OUTCOME.encode(outcome)), FILLER])
        parent_link = genesis_link(self.network.hash, EMPTY_ROOT)
        header = Header(
            1,
            self.network.chain,
            LANE,
            0,
            1,
            parent_link,
            Log([leaf_hash(parent_link)]).root(),
            CREATED_MS + 1_000,
            0,
            transaction_tree.root,
        )
        return (
            replace(header, **changes),
            Result(EMPTY_ROOT, outcome_tree.root),
            transaction_tree,
            outcome_tree,
        )

    def certificate(
        self,
        header: Header,
        link: Link,
        signers: tuple[int, ...] = QUORUM,
        phase: Phase = Phase.COMMIT,
        view: int = 0,
        **changes: Any,
    ) -> Certificate:
        """Return a quorum certificate with `changes` applied, signed with the validators' published
        keys.
        """
        parent_link = Link(header.parent_link)
        unsigned = Certificate(
            phase, Epoch(header.epoch), View(view), Height(header.height), link, parent_link, ()
        )
        unsigned = replace(unsigned, **changes)
        message = vote_signing.vote_message(
            self.network.chain,
            LANE,
            unsigned.epoch,
            unsigned.view,
            unsigned.height,
            phase,
            unsigned.link,
            unsigned.parent_link,
        )
        votes = (
            CertVote(NodeId(signer), make_vote_key(0x10 + signer).sign(message))
            for signer in signers
        )
        return replace(unsigned, votes=tuple(votes))

    def receipt(
        self,
        transaction: Transaction,
        outcome_changes: dict[str, Any] | None = None,
        header_changes: dict[str, Any] | None = None,
        **certificate_changes: Any,
    ) -> Receipt:
        """Return a receipt for `transaction`, with optional overrides for its outcome, header and
        certificate.
        """
        block_outcome = self.outcome(transaction, **(outcome_changes or {}))
        raw = encode(transaction)
        block_header, result, transaction_tree, outcome_tree = self.block(
            body_id(raw), block_outcome, **(header_changes or {})
        )
        proof = BlockProof(
            block_header,
            result,
            self.certificate(
                block_header, compute_link(block_header, result), **certificate_changes
            ),
        )
        return Receipt(1, raw, block_outcome, transaction_tree.path(0), outcome_tree.path(0), proof)


def with_block_changes(receipt: Receipt, **changes: Any) -> Receipt:
    return replace(receipt, block=replace(receipt.block, **changes))


def with_certificate_changes(receipt: Receipt, **changes: Any) -> Receipt:
    return with_block_changes(receipt, certificate=replace(receipt.block.certificate, **changes))


def iter_valid_examples(builder: ReceiptBuilder) -> Iterator[ReceiptExample]:
    opening, issue, _ = example_payments(builder.network)
    change, activation = example_validator_changes(builder.network)
    payment = builder.transfer()
    max_finding = Finding(30, U63_MAX, 1, U63_MAX, U63_MAX, U63_MAX)
    raft_builder = ReceiptBuilder(ExampleNetwork(genesis_variants()["raft"]))
    wrongly_signed = builder.sign(payment, 5)
    receipts = {
        "a payment settles": builder.receipt(payment),
        "a payment settles at its very settle_by_ms": builder.receipt(
            builder.transfer(settle_by_ms=CREATED_MS + 1_000)
        ),
        "a payment is ordered at its very deadline": builder.receipt(
            builder.transfer(valid_until_ms=CREATED_MS + 1_000)
        ),
        "a payment expires": builder.receipt(
            builder.transfer(settle_by_ms=CREATED_MS), {"status": 3, "reason": 110}
        ),
        "a payment waits for money": builder.receipt(payment, QUEUED),
        "a payment waits for a decision, at its very settle_by_ms": builder.receipt(
            builder.transfer(settle_by_ms=CREATED_MS + 1_000), HELD
        ),
        "strangers' signatures are rejected, which says nothing of the payer's": builder.receipt(
            wrongly_signed, {"status": 2, "reason": 101}
        ),
        "an account opens": builder.receipt(opening, {"opened": b"\x0f" * 20}),
        "the members change": builder.receipt(change),
        "a spare takes a member's place": builder.receipt(activation),
        "an account gets other keys": builder.receipt(example_key_rotation(builder.network)),
        "numbers that no double holds": builder.receipt(
            builder.sign(replace(issue, amount_minor=U63_MAX), 1),
            {"findings": (max_finding,)},
            view=U63_MAX,
        ),
        "all four members sign": builder.receipt(payment, signers=(0, 1, 2, 3)),
        "through the history of a later block": make_anchored_receipt(builder),
        "by the members of epoch 1": make_epoch_1_receipt(builder),
    }
    for name, receipt in receipts.items():
        yield ReceiptExample(name, "pbft", receipt)
    yield ReceiptExample("under Raft", "raft", raft_builder.receipt(raft_builder.transfer()))
    minority_receipt = raft_builder.receipt(raft_builder.transfer(), signers=(0, 1))
    yield ReceiptExample(
        "half of Raft's members are no majority", "raft", minority_receipt, "certificate"
    )


def make_anchored_receipt(builder: ReceiptBuilder) -> Receipt:
    """Return a receipt for block 1 that is proven through the history tree and certificate of block
    2.
    """
    receipt = builder.receipt(builder.transfer())
    link = compute_link(receipt.block.header, receipt.block.result)
    history = Log([leaf_hash(receipt.block.header.parent_link), leaf_hash(link)])
    later_header = replace(
        receipt.block.header,
        height=2,
        parent_link=link,
        history_root=history.root(),
        tx_root=FILLER,
    )
    result = receipt.block.result
    certificate = builder.certificate(later_header, compute_link(later_header, result))
    anchor = Anchor(later_header, result, history.path(1, 2))
    return with_block_changes(receipt, anchor=anchor, certificate=certificate)


def make_epoch_step(builder: ReceiptBuilder, **changes: Any) -> EpochStep:
    """Return the epoch step in which block 1 closes epoch 0 and bank A's spare 101 replaces
    validator 1.
    """
    members = example_epoch_1_members(builder.network)
    header, result, *_ = builder.block(FILLER, builder.outcome(builder.transfer()))
    result = replace(result, next_epoch=members_digest(members))
    step = EpochStep(
        header, result, builder.certificate(header, compute_link(header, result)), members
    )
    return replace(step, **changes)


def make_epoch_1_receipt(
    builder: ReceiptBuilder, *steps: EpochStep, **header_changes: Any
) -> Receipt:
    """Return a receipt for block 2, the first block of epoch 1, certified by validators 0, 2 and
    101.
    """
    steps = steps or (make_epoch_step(builder),)
    header_fields = {"epoch": 1, "height": 2} | header_changes
    outcome_fields = {"height": header_fields["height"]}
    receipt = builder.receipt(
        builder.transfer(), outcome_fields, header_fields, signers=(0, 2, 101)
    )
    return with_block_changes(receipt, epochs=steps)
