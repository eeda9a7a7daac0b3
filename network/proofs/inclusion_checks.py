"""Checks that a receipt's block includes its transaction and its outcome."""

from functools import partial

from tallystick.network.proofs.merkle import compute_root_from_path, leaf_hash
from tallystick.network.proofs.outcome_checks import (
    resolves_pending_payment,
)
from tallystick.network.proofs.receipts import (
    OUTCOME,
    Receipt,
)
from tallystick.network.proofs.verification_result import (
    Step,
    require_proof,
)
from tallystick.network.wire.transactions.codec import (
    body_id,
)


def build_inclusion_steps(receipt: Receipt) -> tuple[Step, Step]:
    """Return the steps that check that the block includes the transaction and its outcome."""
    outcome = receipt.outcome
    root = receipt.block.result.receipts_root

    def check_executed() -> str:
        leaf = leaf_hash(OUTCOME.encode(outcome))
        return _check_inclusion("outcome", leaf, outcome.index, receipt.outcome_path, root)

    transaction_leaf = body_id(receipt.transaction)
    was_pending = resolves_pending_payment(outcome)
    check_ordered = partial(_check_transaction_included, transaction_leaf, receipt, was_pending)
    return ("ordered", check_ordered), ("executed", check_executed)


def _check_transaction_included(leaf: bytes, receipt: Receipt, was_pending: bool) -> str:
    """Check the Merkle proof that the receipt's block includes the transaction.

    A payment that was held for review was included in an earlier block, so its receipt must have no
    such proof.
    """
    if was_pending:
        require_proof(
            not receipt.transaction_path, "the payment waited, so this block did not order it"
        )
        return "the outcome refers to this transaction, which an earlier block ordered"
    root, path = receipt.block.header.tx_root, receipt.transaction_path
    return _check_inclusion("transaction", leaf, receipt.outcome.index, path, root)


def _check_inclusion(
    subject: str, leaf: bytes, index: int, path: tuple[bytes, ...], root: bytes
) -> str:
    computed_root = compute_root_from_path(leaf, index, path)
    require_proof(
        computed_root == root, f"the path does not lead from the {subject} to the block's root"
    )
    return f"the {subject} is included at index {index} of the Merkle tree with root {root.hex()}"
