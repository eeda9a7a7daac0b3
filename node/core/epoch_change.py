"""Cleans up when an epoch ends, and refuses client transactions while this node is not in the
validator set.

Only the ledger and pending transactions carry over into the next epoch. Signatures from validators
that have left no longer count. `node.core.replica` creates the new engine, and
`contracts.membership` decides when an epoch ends.
"""

from tallystick.network.proofs.validator_set import MemberSet
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions.codec import body_ids
from tallystick.node.core.effects import Answer
from tallystick.node.core.events import Submit
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.mempool.batch_forwarder import Forwarding
from tallystick.node.core.mempool.client_waiters import Submissions
from tallystick.node.core.mempool.pool import Mempool
from tallystick.node.core.proposals.validation import ProposalValidator

NON_VOTER_POLL_MS = 200
"""How often a non-voter polls for final blocks."""


def discard_epoch_state(
    ledger: Ledger,
    previous_members: MemberSet,
    validator: ProposalValidator,
    pool: Mempool,
    forwarding: Forwarding,
) -> None:
    """Discard the previous epoch's proposals so that their transactions can be proposed again, and
    drop the signatures of validators that left or have new keys.
    """
    validator.on_view_entered()
    pool.requeue_proposed()
    unchanged_keys = dict(previous_members.vote_keys.items() & ledger.members.vote_keys.items())
    for batch in forwarding.sent_batches.values():
        for signatures in (batch.unverified_acks, batch.holders):
            stale_signers = [signer for signer in signatures if signer not in unchanged_keys]
            for signer in stale_signers:
                del signatures[signer]


def refuse_submission(submit: Submit, submissions: Submissions) -> None:
    """Refuse an entire submission, because validators do not accept transactions from a
    non-voter.
    """
    ids = body_ids(submit.bodies)
    submissions.open_submission(submit.token, submit.wait, ids)
    for index, body_id in enumerate(ids):
        message = (
            "This node is not a validator in the current epoch. Submit the transaction to another "
            "node."
        )
        answer = Answer("refused", body_id, RejectReason.NOT_READY, message)
        submissions.update_status(submit.token, index, answer)
