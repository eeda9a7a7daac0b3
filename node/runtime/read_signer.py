"""Signs this validator's statements about the final ledger (`network.proofs.cosignatures`).

The read key exists only in memory, and is replaced in each epoch. Statements restate final blocks,
so they need no double-sign guard.
"""

from collections.abc import Callable

from nacl.bindings import crypto_sign, crypto_sign_BYTES, crypto_sign_keypair

from tallystick.network.proofs.cosignatures import Cosignature
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.ids import Epoch
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.vote_signing import build_read_key_message
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.ports import VoteSigner
from tallystick.node.runtime.token_vote_signer import VoteKeyUnavailable


class ReadSigner:
    """Implements `node.api.ports.StatementSigner`."""

    def __init__(
        self, vote_signer: VoteSigner, ledger: Ledger, is_halted: Callable[[], bool]
    ) -> None:
        self._vote_signer, self._ledger, self._is_halted = vote_signer, ledger, is_halted
        self._epoch: Epoch | None = None
        self._public_key = self._secret_key = self._key_signature = b""

    def sign_statement(self, statement: bytes) -> Cosignature:
        """Sign a statement in the current epoch.

        Raises `Refused(NOT_READY)` if this node has halted, is not a validator, or cannot use its
        vote key.
        """
        members = self._ledger.members
        node_id = self._vote_signer.node
        if self._is_halted():
            raise Refused(RejectReason.NOT_READY, "This node has halted. Try another validator.")
        if node_id not in members:
            raise Refused(RejectReason.NOT_READY, "This node is not in the current validator set.")
        if self._epoch != members.epoch:
            self._replace_read_key(members.epoch)
        signature = crypto_sign(statement, self._secret_key)[:crypto_sign_BYTES]
        return Cosignature(node_id, members.epoch, self._public_key, self._key_signature, signature)

    def _replace_read_key(self, epoch: Epoch) -> None:
        public_key, secret_key = crypto_sign_keypair()
        ledger = self._ledger
        message = build_read_key_message(ledger.chain, ledger.genesis.lane, epoch, public_key)
        try:
            self._key_signature = self._vote_signer.sign(message)
        except VoteKeyUnavailable as error:
            raise Refused(RejectReason.NOT_READY, str(error)) from None
        self._epoch, self._public_key, self._secret_key = epoch, public_key, secret_key
