"""Collects validators' signatures confirming that they store a forwarded batch.

Any f+1 signers include an honest validator, which keeps forwarding the transactions until they are
ordered or expire. Signatures are verified only when a client is waiting, and only as many as
needed. `node.core.mempool.client_waiters` tracks the waiting clients.
"""

from dataclasses import dataclass

from tallystick.network.wire.ids import BodyId
from tallystick.network.wire.vote_signing import build_batch_ack_message
from tallystick.node.core.effects import Answer
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.mempool.batch_forwarder import SentBatch
from tallystick.node.core.ports import VerifyVote, VoteSigner


@dataclass(frozen=True, slots=True)
class BatchAcknowledgements:
    """Signs acknowledgements that this node has stored a batch of transactions, and verifies and
    counts the acknowledgements of other validators.
    """

    ledger: Ledger
    signer: VoteSigner
    verify: VerifyVote

    def sign_acknowledgement(self, digest: bytes) -> bytes:
        """Sign an acknowledgement that this node has stored a batch of transactions.

        The batch must be durable on this node by the end of the current step.
        """
        return self.signer.sign(self._build_message(digest))

    def has_enough_holders(self, digest: bytes, batch: SentBatch) -> bool:
        """Return whether f+1 validators have signed that they store the batch."""
        members = self.ledger.members
        if self.signer.node not in members:
            return False  # a non-voter signs nothing
        message = self._build_message(digest)
        holders = batch.holders
        required_count = members.faults + 1
        if batch.durable and self.signer.node not in holders:
            holders[self.signer.node] = self.signer.sign(message)
        while len(holders) < required_count and batch.unverified_acks:
            member, signature = batch.unverified_acks.popitem()
            if self.verify(members.vote_keys[member], message, signature):
                holders[member] = signature
        return len(holders) >= required_count

    def _build_message(self, digest: bytes) -> bytes:
        return build_batch_ack_message(self.ledger.chain, self.ledger.genesis.lane, digest)


def build_accepted_response(body_id: BodyId, digest: bytes, batch: SentBatch) -> Answer:
    """Build the "accepted" response for a client. It includes validators' signatures as proof that
    they have stored the transaction.
    """
    holders = tuple(sorted(batch.holders.items()))
    return Answer("accepted", body_id, holders=holders, batch=digest, siblings=batch.ids)
