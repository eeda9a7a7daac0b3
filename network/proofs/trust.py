"""What a verifier knows about a network beyond its genesis document.

As in The Update Framework's root rotation, each validator set certifies the next one, and the
verifier keeps the chain. A step authenticates itself, so it may come from any source. A step that
contradicts a known one is refused even if a quorum signed it, because retired keys may have leaked.

`tallystick.wallet.transport.trust_file` stores this knowledge in `trust.json`.
"""

from collections.abc import Iterable
from typing import Final

from tallystick.network.proofs.quorum_certificates import Certificate, check_certificate
from tallystick.network.proofs.receipts import EpochStep, Receipt
from tallystick.network.proofs.validator_set import MemberSet
from tallystick.network.proofs.verification_result import require_proof
from tallystick.network.wire.blocks import VERSION, Header, compute_link
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import Genesis, chain_of, genesis_hash
from tallystick.network.wire.keys import verify_vote
from tallystick.network.wire.membership import MemberEntry, members_digest
from tallystick.network.wire.reason_codes import RejectReason

FILE_NAME: Final = "trust.json"


def get_shared_trust(genesis: Genesis) -> "Trust":
    """Return the knowledge that all verifiers of this `Genesis` object share.

    It starts empty, unless the object was loaded from a folder that has a `trust.json`.
    """
    attributes = vars(genesis)
    trust: Trust = attributes.get("trust") or attributes.setdefault("trust", Trust(genesis))
    return trust


class Trust:
    """The known validator set changes of one network, and the receipts of its banks' admissions.

    Threads may share an instance: a step is only ever added, and only after its predecessor.
    """

    def __init__(self, genesis: Genesis) -> None:
        self.genesis = genesis
        self.chain = chain_of(genesis_hash(genesis))
        self.path: str | None = None
        """The file that this knowledge is stored in, if there is one."""
        self.admissions: list[Receipt] = []
        """Unverified receipts of the transactions that admitted banks."""
        self._steps: dict[int, EpochStep] = {}
        self._verified_epoch = 0

    @property
    def epoch(self) -> int:
        """The latest epoch whose validator set is known."""
        return len(self._steps)

    def restore(self, steps: Iterable[EpochStep]) -> None:
        """Start from stored steps. Each is verified when it is first needed."""
        self._steps, self._verified_epoch = dict(enumerate(steps, 1)), 0

    def add_admission(self, receipt: Receipt) -> None:
        """Add the receipt of a bank's admission, unless one for that transaction is present."""
        if all(known.outcome.digest != receipt.outcome.digest for known in self.admissions):
            self.admissions.append(receipt)

    def get_step(self, epoch: int) -> EpochStep:
        """Return the verified step that opened `epoch`, which must be at least 1.

        Raises `Refused` if the step is unknown, or if a stored step up to it is invalid.
        """
        require_proof(
            epoch <= self.epoch,
            f"the validator set changes {self.epoch + 1} to {epoch} are missing from {FILE_NAME}; "
            "run `tallystick network trust` to fetch them",
        )
        for step_epoch in range(self._verified_epoch + 1, epoch + 1):
            try:
                self.check_step(self._steps[step_epoch], self._steps.get(step_epoch - 1))
            except Refused as error:
                message = (
                    f"validator set change {step_epoch} in {FILE_NAME} is invalid: {error.detail}; "
                    "delete the file and run `tallystick network trust`"
                )
                raise Refused(error.reason, message) from None
            self._verified_epoch = step_epoch
        return self._steps[epoch]

    def extend(self, steps: Iterable[EpochStep]) -> None:
        """Verify and add consecutive steps, which may overlap the known ones.

        Raises `Refused` at the first step that is forged, contradicts a known one or leaves a gap.
        """
        for step in steps:
            closed_epoch = step.header.epoch
            self.check_step(step, self.get_step(closed_epoch) if closed_epoch else None)
            if self._steps.setdefault(closed_epoch + 1, step) is step:
                self._verified_epoch = max(self._verified_epoch, closed_epoch + 1)
            self.check_consistency(step)

    def check_consistency(self, step: EpochStep) -> None:
        """Raise `Refused` if a different block is known to have closed the same epoch."""
        epoch = step.members.epoch
        known = self._steps.get(epoch)
        if known is None or known == step:
            return
        known = self.get_step(epoch)
        # Honest nodes may hold the votes of different quorums for the same block.
        require_proof(
            known.certificate.link == step.certificate.link,
            f"validator set change {epoch} contradicts the one in {FILE_NAME}: the validators of "
            f"epoch {epoch - 1} signed both, so their keys may be compromised",
        )

    def check_within_epoch(self, header: Header) -> None:
        """Raise `Refused` if a block is later than the known last block of its epoch.

        Leaked keys of a former validator set can then forge only blocks within its epoch.
        """
        step = self._steps.get(header.epoch + 1)
        if step and (header.height > step.header.height or header.time_ms > step.header.time_ms):
            self.get_step(header.epoch + 1)  # raises instead if the stored step is invalid
            raise Refused(
                RejectReason.BAD_PROOF,
                f"the block is later than the end of epoch {header.epoch} in {FILE_NAME}, so the "
                "keys of that epoch's validators may be compromised",
            )

    def find_later_members(self, members: MemberSet, height: int) -> MemberSet | None:
        """Return the validator set at `height` if the epoch of `members` is known to have ended
        below it, and otherwise None.
        """
        step, epoch = None, members.epoch + 1
        while epoch <= self.epoch and height > self.get_step(epoch).header.height:
            step, epoch = self.get_step(epoch), epoch + 1
        return None if step is None else self.get_members(step)

    def list_validators(self, epoch: int) -> tuple[MemberEntry, ...]:
        """Return the validators of a known epoch, with their banks and TLS keys."""
        return self.get_step(epoch).members.members if epoch else self.genesis.members

    def trace_validator(
        self, tls_key_hash: bytes, node: int | None = None
    ) -> tuple[bool, MemberEntry | None]:
        """Return whether a TLS key was ever a validator's, and the validator now in its place.

        That is the validator itself, or one of the same bank that joined when or after it left.
        A bank can list another bank's key, so only listings by the bank of validator `node` count.
        That id may be one that the bank has since replaced. Without an id, a key that several banks
        have listed is attributed to none of them.
        """
        history = [
            (epoch, entry)
            for epoch in range(self.epoch + 1)
            for entry in self.list_validators(epoch)
        ]
        banks = {entry.participant for _, entry in history if node in (None, entry.id)}
        listings = [
            (epoch, entry)
            for epoch, entry in history
            if entry.tls_key_hash == tls_key_hash and entry.participant in banks
        ]
        if len({entry.participant for _, entry in listings}) != 1:
            return False, None
        last_epoch, former = listings[-1]
        sibling_keys = {
            entry.tls_key_hash
            for entry in self.list_validators(last_epoch)
            if entry.participant == former.participant and entry != former
        }
        successors = (
            entry
            for entry in self.list_validators(self.epoch)
            if entry.participant == former.participant and entry.tls_key_hash not in sibling_keys
        )
        return True, next(successors, None)

    def get_members(self, step: EpochStep | None) -> MemberSet:
        """Return the validator set that a step opens, or that of genesis for None."""
        if step is None:
            return MemberSet.from_genesis(self.genesis)
        return MemberSet.of(step.members, self.genesis.engine)

    def check_step(self, step: EpochStep, previous: EpochStep | None) -> None:
        """Raise `Refused` unless the validators that `previous` opened certified `step`."""
        members = self.get_members(previous)
        header = step.header
        self.check_header(header, members)
        previous_height = 0 if previous is None else previous.header.height
        require_proof(
            header.height > previous_height,
            f"the last block of epoch {members.epoch} is not after the end of the previous epoch",
        )
        require_proof(
            step.result.next_epoch == members_digest(step.members)
            and step.members.epoch == members.epoch + 1,
            f"the block that closes epoch {members.epoch} names other members",
        )
        block_hash = compute_link(header, step.result)
        require_proof(block_hash == step.certificate.link, "the certificate is about another link")
        self.check_quorum_signatures(step.certificate, header, members)

    def check_header(self, header: Header, members: MemberSet) -> str:
        """Check that a header belongs to this network and to the epoch of `members`."""
        require_proof(header.version == VERSION, f"header version {header.version} is not known")
        require_proof(header.chain == self.chain, "the block belongs to another network")
        require_proof(header.lane == self.genesis.lane, "the block belongs to another lane")
        require_proof(header.height >= 1, "height 0 is the genesis document and has no header")
        require_proof(
            header.epoch == members.epoch, f"the members of epoch {header.epoch} are unknown"
        )
        return f"the block is at height {header.height} of network {self.chain}, lane {header.lane}"

    def check_quorum_signatures(
        self, certificate: Certificate, header: Header, members: MemberSet
    ) -> str:
        """Check that a quorum signed COMMIT votes for this header's epoch, height and parent."""
        require_proof(certificate.commits, "the certificate does not commit, it only prepares")
        require_proof(certificate.epoch == header.epoch, "the certificate is of another epoch")
        require_proof(certificate.height == header.height, "the certificate is of another height")
        require_proof(
            certificate.parent_link == header.parent_link, "the certificate names another parent"
        )
        keys = members.vote_keys
        quorum = members.quorum
        check_certificate(certificate, self.chain, self.genesis.lane, keys, verify_vote, quorum)
        signers = ", ".join(str(vote.signer) for vote in certificate.votes)
        requirement = f"{quorum} of {len(members)}"
        return f"validators {signers} committed block {header.height}; the quorum is {requirement}"
