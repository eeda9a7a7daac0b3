"""A small valid test chain with blocks, outcomes, block hashes, history, certificates and receipts,
signed with real keys.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field

from msgspec.structs import replace

from tallystick.network.proofs.merkle import Log, Tree, leaf_hash
from tallystick.network.proofs.quorum_certificates import Certificate, CertVote
from tallystick.network.proofs.receipts import (
    OUTCOME,
    Anchor,
    BlockProof,
    Finding,
    Outcome,
    Receipt,
    Status,
)
from tallystick.network.proofs.state_map import EMPTY_ROOT
from tallystick.network.wire.blocks import Header, Result, compute_link, genesis_link
from tallystick.network.wire.eip712 import Digester, Domain
from tallystick.network.wire.genesis import Genesis, chain_of, genesis_hash
from tallystick.network.wire.ids import Epoch, Height, Link, NodeId, PaymentId, View
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Transaction, Transfer
from tallystick.network.wire.transactions.codec import body_id, encode, kind_number
from tallystick.network.wire.vote_signing import Phase, vote_message
from tests.unit.network.wire.examples import (
    genesis,
    opening,
    sign_digest,
    spend_key,
    transfer,
    vote_key,
)

GENESIS = genesis()
HASH = genesis_hash(GENESIS)
CHAIN = chain_of(HASH)
DIGESTER = Digester(Domain(CHAIN, HASH))
TIME_MS = 1_700_000_000_000

ALLOWED_FINDING = Finding(1, 1, 0, 12_550, 100_000_000, 99_987_450)
FORBIDDEN_FINDING = Finding(4, 1, 3, 600_000_000, 500_000_000, 0)


def sign_transaction(transaction: Transaction, *signers: int) -> Transaction:
    """Return the transaction bound to the test chain and signed with the spend keys numbered
    `signers`.
    """
    draft = replace(transaction, chain=CHAIN)
    digest = DIGESTER.digest(draft)
    witnesses = sorted(
        (sign_digest(spend_key(number), digest) for number in signers or (2,)),
        key=lambda witness: witness.key,
    )
    return replace(draft, witnesses=tuple(witnesses))


def make_payment(number: int) -> Transfer:
    draft = replace(transfer(), chain=CHAIN, id=PaymentId(number.to_bytes(32, "big")))
    transaction = sign_transaction(draft)
    assert isinstance(transaction, Transfer)
    return transaction


@dataclass
class ExecutionResult:
    """The execution result of one transaction."""

    status: Status = Status.SETTLED
    reason: RejectReason | None = None
    findings: tuple[Finding, ...] = ()
    opened: bytes = b""


SETTLED = ExecutionResult(findings=(ALLOWED_FINDING,))
REJECTED = ExecutionResult(
    Status.REJECTED, RejectReason.ROLLING_TOTAL, (ALLOWED_FINDING, FORBIDDEN_FINDING)
)
EXPIRED = ExecutionResult(Status.EXPIRED, RejectReason.SETTLE_BY_PASSED)


@dataclass
class Block:
    header: Header
    result: Result
    raws: list[bytes]
    outcomes: list[Outcome]

    @property
    def link(self) -> Link:
        return compute_link(self.header, self.result)


@dataclass
class Chain:
    """A test chain of blocks 1 to n. The test chooses each `state_root`."""

    blocks: list[Block] = field(default_factory=list)

    def __post_init__(self) -> None:
        self.history = Log([leaf_hash(genesis_link(HASH, EMPTY_ROOT))])
        self.tip = genesis_link(HASH, EMPTY_ROOT)

    def add(
        self,
        executions: Sequence[tuple[Transaction, ExecutionResult]],
        state_root: bytes = EMPTY_ROOT,
        outcomes: list[Outcome] | None = None,
    ) -> Block:
        height = len(self.blocks) + 1
        raw_transactions = [encode(transaction) for transaction, _ in executions]
        if outcomes is None:
            outcomes = [
                make_outcome(transaction, execution, height, index)
                for index, (transaction, execution) in enumerate(executions)
            ]
        receipts = Tree([leaf_hash(OUTCOME.encode(outcome)) for outcome in outcomes])
        header = Header(
            1,
            CHAIN,
            0,
            0,
            height,
            self.tip,
            self.history.root(),
            TIME_MS + height,
            0,
            Tree([body_id(raw) for raw in raw_transactions]).root,
        )
        block = Block(header, Result(state_root, receipts.root), raw_transactions, outcomes)
        self.blocks.append(block)
        self.history.append(leaf_hash(block.link))
        self.tip = block.link
        return block

    def build_proof(self, height: int, certified_height: int | None = None) -> BlockProof:
        """Return the proof for the block at `height`, certified directly or through the later block
        `certified_height`.
        """
        block = self.blocks[height - 1]
        if certified_height is None:
            return BlockProof(block.header, block.result, make_certificate(block))
        certified_block = self.blocks[certified_height - 1]
        anchor = Anchor(
            certified_block.header,
            certified_block.result,
            self.history.path(height, certified_height),
        )
        return BlockProof(block.header, block.result, make_certificate(certified_block), anchor)

    def receipt(self, height: int, index: int, certified_height: int | None = None) -> Receipt:
        block = self.blocks[height - 1]
        leaves = [leaf_hash(OUTCOME.encode(outcome)) for outcome in block.outcomes]
        return Receipt(
            1,
            block.raws[index],
            block.outcomes[index],
            Tree([body_id(raw) for raw in block.raws]).path(index),
            Tree(leaves).path(index),
            self.build_proof(height, certified_height),
        )


def make_outcome(
    transaction: Transaction, execution: ExecutionResult, height: int, index: int
) -> Outcome:
    return Outcome(
        1,
        0,
        height,
        index,
        0,
        body_id(encode(transaction)),
        DIGESTER.digest(transaction),
        kind_number(transaction),
        transaction.account,
        transaction.id,
        execution.status,
        True,
        execution.reason.number if execution.reason else 0,
        execution.findings,
        execution.opened,
    )


def make_certificate(
    block: Block,
    signers: Sequence[int] = (0, 1, 3),
    view: int = 2,
    phase: Phase = Phase.COMMIT,
    epoch: int = 0,
) -> Certificate:
    """Return a quorum certificate for `block`. Validator n of the example genesis signs with vote
    key n + 1.
    """
    header = block.header
    position = Epoch(epoch), View(view), Height(header.height)
    parent = Link(header.parent_link)
    message = vote_message(CHAIN, 0, *position, phase, block.link, parent)
    votes = tuple(
        CertVote(NodeId(signer), vote_key(signer + 1).sign(message)) for signer in signers
    )
    return Certificate(phase, *position, block.link, parent, votes)


def get_genesis() -> Genesis:
    return GENESIS


def make_small_chain() -> Chain:
    """Return a chain of three blocks, with five assorted transactions, one transaction and none."""
    chain = Chain()
    account_opened = ExecutionResult(opened=b"\x77" * 20)
    chain.add(
        [
            (make_payment(1), SETTLED),
            (make_payment(2), REJECTED),
            (sign_transaction(opening(), 2, 3), account_opened),
            (make_payment(4), EXPIRED),
            (make_payment(5), SETTLED),
        ]
    )
    chain.add([(make_payment(6), SETTLED)])
    chain.add([])
    return chain
