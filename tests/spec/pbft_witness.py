"""Checks PBFT engines against the specification: `Rules` must allow each signed statement, given
the earlier ones.

Byzantine validators are not checked, and anything that they could have signed counts as signed. A
checker that sees only honest validators (`unknown_byzantine`) assumes that any f others are
Byzantine, and learns the root from the first vote on it. A statement counts once it is durable at
its signer, even if a crash prevented it from being sent. Signatures and liveness are not checked.
"""

from collections.abc import Callable
from dataclasses import dataclass, field

from tallystick.consensus.engine_api import Block
from tallystick.consensus.pbft.messages import MESSAGE, Decided, NewView, Proposal, ViewChange, Vote
from tallystick.network.proofs.quorum_certificates import Certificate as Shown
from tallystick.network.proofs.quorum_certificates import pbft_quorum_size
from tallystick.network.wire.vote_signing import Phase
from tests.spec.pbft_spec import INITIAL_CERTIFICATE, Certificate, Link, Place, Rules, rank


class SpecViolation(AssertionError):
    """An honest validator signed a statement that the specification does not allow."""


@dataclass(slots=True)
class PbftChecker:
    members: int
    root: bytes | None
    describe: Callable[[bytes], Block | None]
    byzantine: frozenset[int] = frozenset()
    unknown_byzantine: int = 0
    """The number of Byzantine validators whose identity and messages are unknown to the checker."""
    rules: Rules = field(default_factory=Rules)
    statements: int = 0
    _seen_messages: set[tuple[int, bytes]] = field(default_factory=set)
    _votes: dict[tuple[int, int, int, Link], set[int]] = field(default_factory=dict)
    """Maps (phase, view, height, block hash) to the honest signers."""
    _signed_hashes: dict[tuple[int, int, int, int], Link] = field(default_factory=dict)
    """Maps (signer, phase, view, height) to the block hash. Phase 0 is a proposal."""
    _prepared: dict[tuple[int, int], tuple[Place, ...]] = field(default_factory=dict)
    _view_floor: dict[int, int] = field(default_factory=dict)
    _highest_certificates: dict[int, Certificate] = field(default_factory=dict)
    _reported_certificates: dict[tuple[int, int], set[Certificate | None]] = field(
        default_factory=dict
    )
    """Maps (signer, view) to the certificates in its view changes. None means no certificate,
    whether or not the root was known yet.
    """
    _tips: dict[int, set[Certificate]] = field(default_factory=dict)
    _opened_honestly: set[int] = field(default_factory=set)
    """The views whose NEW-VIEW was seen from the leader itself. A relayed NEW-VIEW may be one of
    several from a Byzantine leader.
    """
    _parents: dict[Link, Link] = field(default_factory=dict)
    _committed: dict[Link, int] = field(default_factory=dict)

    def __post_init__(self) -> None:
        if self.root is not None:
            self._committed[self.root] = 0
        self._tips[0] = {self._initial_certificate}

    @property
    def _initial_certificate(self) -> Certificate:
        return INITIAL_CERTIFICATE[0], INITIAL_CERTIFICATE[1], self.root or b""

    def said(self, signer: int, data: bytes) -> None:
        """Check a message that is durable at its signer or was sent by a Byzantine validator. Raise
        `SpecViolation` if it violates the specification.
        """
        if (signer, data) in self._seen_messages:
            return  # retransmissions are always allowed
        message = MESSAGE.decode(data)
        if isinstance(message, NewView):
            self._check_new_view(signer, message)
        elif isinstance(message, ViewChange):
            self._check_view_change(signer, message)
        elif signer in self.byzantine:
            return
        elif isinstance(message, Proposal):
            self._check_proposal(signer, message)
        elif isinstance(message, Vote):
            self._check_vote(signer, message)
        elif isinstance(message, Decided):
            self._require(
                self._is_genuine(message.certificate), signer, "shows a decision that is none"
            )
        self._seen_messages.add((signer, data))
        self.statements += 1

    # -- votes -------------------------------------------------------------------------------------

    def _check_proposal(self, signer: int, message: Proposal) -> None:
        block = self.describe(message.block)
        if block is None:
            raise SpecViolation(f"member {signer} proposes what is no block")
        self._require(message.view % self.members == signer, signer, "proposes in another's view")
        self._check_no_equivocation(signer, 0, message.view, block.height, block.link)

    def _check_vote(self, signer: int, vote: Vote) -> None:
        view, block = vote.view, (vote.height, vote.link)
        if self.root is None and vote.height == 1:
            self.root = vote.parent_link
            self._committed[self.root] = 0
        self._check_no_equivocation(signer, vote.phase, view, *block)
        self._parents.setdefault(vote.link, vote.parent_link)
        if vote.phase == Phase.PREPARE:
            earlier_prepares = self._prepared.get((signer, view), ())
            self._infer_tip(view, earlier_prepares, vote)
            tips = self._tips.get(view, set())
            allowed = self.rules.may_prepare(
                tips, earlier_prepares, block, vote.parent_link, self._committed
            )
            self._require(
                allowed, signer, f"PREPAREs height {vote.height} in view {view} out of turn"
            )
            if not earlier_prepares and tips:
                self._record_known_certificate(signer, min(tips, key=rank))
            self._prepared[signer, view] = (*earlier_prepares, block)
        else:
            certified = self._has_quorum(Phase.PREPARE, view, *block)
            self._require(certified, signer, f"COMMITs what view {view} did not prepare")
            self._record_known_certificate(signer, (view, *block))
        self._votes.setdefault((vote.phase, view, *block), set()).add(signer)
        if vote.phase == Phase.COMMIT and self._has_quorum(Phase.COMMIT, view, *block):
            self._record_commit(vote.height, vote.link)

    def _infer_tip(self, view: int, earlier_prepares: tuple[Place, ...], vote: Vote) -> None:
        """Infer a view's tip from a vote. A Byzantine leader can privately send each validator a
        different NEW-VIEW with any certified tip.
        """
        if (
            earlier_prepares
            or view == 0
            or not (self.unknown_byzantine or view % self.members in self.byzantine)
        ):
            return
        if view in self._opened_honestly:
            return
        for earlier_view in range(view):
            if self._has_quorum(Phase.PREPARE, earlier_view, vote.height, vote.link):
                self._tips.setdefault(view, set()).add((earlier_view, vote.height, vote.link))
        if vote.parent_link in self._committed:
            # The root has no certificate, so a validator that saw it as the tip knows none.
            parent_tip = (
                (0, vote.height - 1, vote.parent_link)
                if vote.height > 1
                else self._initial_certificate
            )
            self._tips.setdefault(view, set()).add(parent_tip)

    def _check_no_equivocation(
        self, signer: int, phase: int, view: int, height: int, link: Link
    ) -> None:
        signed_hash = self._signed_hashes.setdefault((signer, phase, view, height), link)
        self._require(
            signed_hash == link, signer, f"signs two blocks for height {height} of view {view}"
        )
        view_floor = self._view_floor.get(signer, 0)
        self._require(
            view >= view_floor, signer, f"signs in view {view} after it left for {view_floor}"
        )

    def _has_quorum(self, phase: int, view: int, height: int, link: Link) -> bool:
        honest_signers = self._votes.get((phase, view, height, link), set())
        return len(honest_signers) + len(
            self.byzantine
        ) + self.unknown_byzantine >= pbft_quorum_size(self.members)

    def record_unsent_prepare(self, signer: int, view: int, height: int, link: bytes) -> None:
        """Record a PREPARE that became durable but was not sent because of a crash. The next
        PREPARE extends it.
        """
        earlier_prepares = self._prepared.get((signer, view), ())
        if (height, link) not in earlier_prepares:
            self._prepared[signer, view] = (*earlier_prepares, (height, link))

    def _record_commit(self, height: int, link: Link) -> None:
        current: Link | None = link
        while current is not None and current not in self._committed:
            for other_hash, other_height in self._committed.items():
                self._require(
                    other_height != height,
                    None,
                    f"{other_hash!r} and {current!r} commit at height {height}",
                )
            self._committed[current] = height
            current, height = self._parents.get(current), height - 1

    # -- views -------------------------------------------------------------------------------------

    def _check_view_change(self, signer: int, message: ViewChange) -> None:
        certificate = self._to_spec_certificate(message.certificate)
        if message.signer != signer and signer not in self.byzantine:
            raise SpecViolation(f"member {signer} says a view change of {message.signer}")
        self._reported_certificates.setdefault((message.signer, message.view), set()).add(
            self._optional_certificate(message)
        )
        if signer in self.byzantine:
            return
        is_genuine = message.certificate is None or self._is_genuine(message.certificate)
        self._require(is_genuine, signer, "shows a certificate that is none")
        self._require(certificate[0] < message.view, signer, "shows a certificate of a later view")
        highest = self._highest_certificates.get(signer, self._initial_certificate)
        is_high_enough = self.rules.may_report(highest, certificate, self._committed)
        self._require(is_high_enough, signer, f"knows {highest[:2]} and shows {certificate[:2]}")
        view_floor = self._view_floor.get(signer, 0)
        self._require(
            message.view > view_floor, signer, f"leaves for {message.view} after {view_floor}"
        )
        self._view_floor[signer] = message.view

    def _check_new_view(self, signer: int, message: NewView) -> None:
        view = message.view
        reported = [
            (change.signer, self._to_spec_certificate(change.certificate))
            for change in message.changes
        ]
        has_quorum = len({node for node, _ in reported}) >= pbft_quorum_size(self.members)
        forged_signers = [
            change.signer
            for change in message.changes
            if change.signer not in self.byzantine
            and self._optional_certificate(change)
            not in self._reported_certificates.get((change.signer, view), set())
        ]
        if signer in self.byzantine and (
            not has_quorum or forged_signers or view % self.members != signer
        ):
            return  # no validator enters a view because of this message
        self._require(has_quorum, signer, "opens a view with too few")
        self._require(
            len(forged_signers) <= self.unknown_byzantine,
            signer,
            f"shows view changes that {forged_signers} never signed",
        )
        self._tips.setdefault(view, set()).update(
            self.rules.select_tips([certificate for _, certificate in reported])
        )
        if signer == view % self.members and signer not in self.byzantine:
            self._opened_honestly.add(view)

    def _optional_certificate(self, change: ViewChange) -> Certificate | None:
        return None if change.certificate is None else self._to_spec_certificate(change.certificate)

    def _to_spec_certificate(self, certificate: Shown | None) -> Certificate:
        if certificate is None:
            return self._initial_certificate
        return certificate.view, certificate.height, certificate.link

    def _is_genuine(self, certificate: Shown) -> bool:
        return self._has_quorum(certificate.phase, *self._to_spec_certificate(certificate))

    def _record_known_certificate(self, signer: int, certificate: Certificate) -> None:
        self._highest_certificates[signer] = max(
            self._highest_certificates.get(signer, self._initial_certificate), certificate, key=rank
        )

    def _require(self, allowed: bool, signer: int | None, message: str) -> None:
        if not allowed:
            raise SpecViolation(message if signer is None else f"member {signer} {message}")
