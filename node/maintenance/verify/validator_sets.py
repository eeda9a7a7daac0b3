"""Tracks the validator set of each epoch, so that old quorum certificates can be verified.

Genesis defines the set for epoch 0, and the last block of each epoch commits to the next set. A
certificate from an unknown epoch is rejected.
"""

from tallystick.network.proofs.quorum_certificates import Certificate, Verify, check_certificate
from tallystick.network.proofs.receipts import EpochStep
from tallystick.network.proofs.validator_set import MemberSet
from tallystick.network.wire.blocks import compute_link
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import Genesis, chain_of, genesis_hash
from tallystick.network.wire.ids import Epoch
from tallystick.network.wire.membership import EpochMembers, members_digest
from tallystick.network.wire.reason_codes import RejectReason


class Epochs:
    """The verified validator sets of a network, by epoch."""

    def __init__(self, genesis: Genesis, verify: Verify) -> None:
        self._genesis = genesis
        self._chain = chain_of(genesis_hash(genesis))
        self._verify = verify
        self._sets = {Epoch(0): MemberSet.from_genesis(genesis)}

    def add_validator_set(self, members: EpochMembers, next_epoch: bytes) -> None:
        """Add the next epoch's validator set after checking it against the digest in a certified
        block. Raises `Refused` if the digest does not match.
        """
        if members_digest(members) != next_epoch:
            raise Refused(
                RejectReason.BAD_CERTIFICATE,
                "the validator set does not match the digest in the block",
            )
        self._sets[Epoch(members.epoch)] = MemberSet.of(members, self._genesis.engine)

    def apply_epoch_step(self, step: EpochStep) -> None:
        """Verify an epoch change and add the new validator set. Raises `Refused` unless the
        previous epoch's validators are known and certified the change.
        """
        header = step.header
        certificate = step.certificate
        block_hash = compute_link(header, step.result)
        if (
            certificate.height != header.height
            or certificate.link != block_hash
            or certificate.epoch != header.epoch
            or step.members.epoch != header.epoch + 1
            or not certificate.commits
        ):
            raise Refused(
                RejectReason.BAD_CERTIFICATE,
                f"the change to epoch {step.members.epoch} is not certified",
            )
        self.verify_certificate(certificate)
        self.add_validator_set(step.members, step.result.next_epoch)

    def verify_certificate(self, certificate: Certificate) -> None:
        """Raise `Refused(BAD_CERTIFICATE)` unless a quorum of the epoch's validators signed."""
        members = self._sets.get(certificate.epoch)
        if members is None:
            raise Refused(
                RejectReason.BAD_CERTIFICATE,
                f"the validator set of epoch {certificate.epoch} is unknown",
            )
        check_certificate(
            certificate,
            self._chain,
            self._genesis.lane,
            members.vote_keys,
            self._verify,
            members.quorum,
        )
