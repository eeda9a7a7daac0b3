"""Tests that a validator that signs conflicting messages is reported with evidence, and that an
honest validator never is.
"""

from random import Random

import pytest
from msgspec.structs import replace

from tallystick.consensus import engine_api
from tallystick.consensus.pbft.messages import (
    MESSAGE,
    NewView,
    Proposal,
    ViewChange,
    Vote,
    certificate_digest,
    changes_digest,
)
from tallystick.network.proofs.equivocation import EVIDENCE, Evidence, Kind, check_evidence
from tallystick.network.proofs.quorum_certificates import Certificate, CertVote
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.ids import Epoch, Height, Link, NodeId, View
from tallystick.network.wire.vote_signing import (
    Phase,
    build_new_view_message,
    build_proposal_message,
    build_view_change_message,
)
from tests.unit.consensus.pbft.cluster import (
    CHAIN,
    GENESIS,
    Keys,
    PbftCluster,
    build_signed_vote,
    build_vote_keys,
    is_commit,
    make_block,
    message_event,
)

OTHER = Link(b"\x01" * 32)


class EvidenceCluster(PbftCluster):
    """A test cluster that verifies and collects equivocation evidence."""

    def __init__(self) -> None:
        self.found: dict[int, list[Evidence]] = {}
        super().__init__()

    def _apply_effect(self, seat: object, effect: engine_api.Effect) -> engine_api.Event | None:
        if isinstance(effect, engine_api.ReportEvidence):
            evidence = EVIDENCE.decode(effect.evidence)
            self._verify_evidence(evidence, build_vote_keys(self.members)[evidence.signer])
            self.found.setdefault(seat.node, []).append(evidence)  # type: ignore[attr-defined]
        return super()._apply_effect(seat, effect)  # type: ignore[arg-type]

    def _verify_evidence(self, evidence: Evidence, key: bytes) -> None:
        """Verify the evidence independently, as a third party would."""
        try:
            check_evidence(evidence, CHAIN, 0, key, Keys(NodeId(0)).verify)
        except Refused as error:
            pytest.fail(f"what convicted proves nothing: {error.detail}")


def cluster_with_double_vote(phase: Phase) -> EvidenceCluster:
    cluster = EvidenceCluster()
    cluster.announce_work()
    cluster.deliver(lambda _, __, message: not is_commit(message))
    vote = next(iter(cluster.engine(1)._state.ballots[View(0), Height(1), Phase.PREPARE].values()))
    cluster.handle_event(
        1, message_event(3, build_signed_vote(3, phase, 0, 1, vote.link, vote.parent_link))
    )
    cluster.handle_event(1, message_event(3, build_signed_vote(3, phase, 0, 1, OTHER, GENESIS)))
    return cluster


@pytest.mark.parametrize(
    ("phase", "kind"), [(Phase.PREPARE, Kind.PREPARE), (Phase.COMMIT, Kind.COMMIT)]
)
def test_double_vote_produces_evidence(phase: Phase, kind: Kind) -> None:
    cluster = cluster_with_double_vote(phase)
    (evidence,) = cluster.found[1]
    assert (evidence.signer, evidence.kind, evidence.view, evidence.height) == (3, kind, 0, 1)
    assert f"validator 3 signed two different {kind.name} statements" in evidence.sentence


def test_same_conflict_is_reported_once() -> None:
    cluster = cluster_with_double_vote(Phase.COMMIT)
    for link in (b"\x02", b"\x03"):
        cluster.handle_event(
            1, message_event(3, build_signed_vote(3, Phase.COMMIT, 0, 1, Link(link * 32), GENESIS))
        )
    assert len(cluster.found[1]) == 1


def test_votes_in_different_views_or_phases_are_not_evidence() -> None:
    cluster = EvidenceCluster()
    for view, phase, link in (
        (0, Phase.PREPARE, OTHER),
        (0, Phase.COMMIT, GENESIS),
        (1, Phase.PREPARE, GENESIS),
    ):
        cluster.handle_event(
            1, message_event(3, build_signed_vote(3, phase, view, 1, link, GENESIS))
        )
    assert cluster.found == {}


def test_forged_second_vote_is_logged_but_produces_no_evidence() -> None:
    cluster = EvidenceCluster()
    cluster.handle_event(
        1, message_event(3, build_signed_vote(3, Phase.COMMIT, 0, 1, OTHER, GENESIS))
    )
    forged = replace(
        build_signed_vote(3, Phase.COMMIT, 0, 1, GENESIS, GENESIS), signature=bytes(64)
    )
    cluster.handle_event(1, message_event(3, forged))
    assert cluster.found == {}
    assert "forged-vote" in cluster.validators[NodeId(1)].traces


def build_proposal(leader: int, view: int, name: str) -> Proposal:
    block = make_block(1, GENESIS, name)
    message = build_proposal_message(
        CHAIN, 0, Epoch(0), View(view), block.height, block.link, GENESIS
    )
    return Proposal(Epoch(0), View(view), block.data, Keys(NodeId(leader)).sign(message))


def test_conflicting_proposals_produce_evidence() -> None:
    cluster = EvidenceCluster()
    cluster.handle_event(2, message_event(0, build_proposal(0, 0, "one")))
    cluster.handle_event(2, message_event(0, build_proposal(0, 0, "other")))
    (evidence,) = cluster.found[2]
    assert (evidence.signer, evidence.kind, evidence.height) == (0, Kind.PROPOSAL, 1)


def test_forged_second_proposal_is_not_evidence() -> None:
    cluster = EvidenceCluster()
    cluster.handle_event(2, message_event(0, build_proposal(0, 0, "one")))
    cluster.handle_event(
        2, message_event(0, replace(build_proposal(0, 0, "other"), signature=bytes(64)))
    )
    assert cluster.found == {}
    assert "forged-proposal" in cluster.validators[NodeId(2)].traces


def build_view_change(signer: int, view: int, certificate: Certificate | None) -> ViewChange:
    certificate_fields = (0, View(0), Height(0), Link(bytes(32)))
    if certificate is not None:
        certificate_fields = (
            certificate.phase,
            certificate.view,
            certificate.height,
            certificate.link,
        )
    message = build_view_change_message(CHAIN, 0, Epoch(0), View(view), *certificate_fields)
    return ViewChange(
        Epoch(0), View(view), NodeId(signer), certificate, Keys(NodeId(signer)).sign(message)
    )


def build_certificate(
    link: Link, phase: Phase = Phase.PREPARE, signers: tuple[int, ...] = (0, 1, 2)
) -> Certificate:
    votes = tuple(
        CertVote(NodeId(signer), build_signed_vote(signer, phase, 0, 1, link, GENESIS).signature)
        for signer in signers
    )
    return Certificate(phase, Epoch(0), View(0), Height(1), link, GENESIS, votes)


def test_conflicting_view_changes_produce_evidence() -> None:
    cluster = EvidenceCluster()
    cluster.handle_event(2, message_event(3, build_view_change(3, 1, None)))
    cluster.handle_event(2, message_event(3, build_view_change(3, 1, build_certificate(OTHER))))
    (evidence,) = cluster.found[2]
    assert (evidence.signer, evidence.kind, evidence.view, evidence.height) == (
        3,
        Kind.VIEW_CHANGE,
        1,
        0,
    )


def test_certificate_with_different_signers_is_not_a_conflict() -> None:
    first, second = build_certificate(OTHER), build_certificate(OTHER, signers=(1, 2, 3))
    assert certificate_digest(first) == certificate_digest(second)
    cluster = EvidenceCluster()
    cluster.handle_event(2, message_event(3, build_view_change(3, 1, first)))
    cluster.handle_event(2, message_event(3, build_view_change(3, 1, second)))
    assert cluster.found == {}


def build_new_view(leader: int, changes: tuple[ViewChange, ...]) -> NewView:
    digest = changes_digest(changes)
    message = build_new_view_message(CHAIN, 0, Epoch(0), View(1), digest)
    return NewView(Epoch(0), View(1), changes, Keys(NodeId(leader)).sign(message))


def test_conflicting_view_change_inside_new_view_is_detected() -> None:
    cluster = EvidenceCluster()
    cluster.handle_event(2, message_event(3, build_view_change(3, 1, None)))
    conflicting_change = build_view_change(3, 1, build_certificate(OTHER))
    changes = (build_view_change(0, 1, None), build_view_change(1, 1, None), conflicting_change)
    cluster.handle_event(2, message_event(1, build_new_view(1, changes)))
    assert [(evidence.signer, evidence.kind) for evidence in cluster.found[2]] == [
        (3, Kind.VIEW_CHANGE)
    ]


def test_conflicting_new_views_produce_evidence() -> None:
    cluster = EvidenceCluster()
    quorums = ((0, 1, 3), (0, 1, 2))
    for signers in quorums:
        changes = tuple(build_view_change(signer, 1, None) for signer in signers)
        cluster.handle_event(2, message_event(1, build_new_view(1, changes)))
    (evidence,) = cluster.found[2]
    assert (evidence.signer, evidence.kind, evidence.view) == (1, Kind.NEW_VIEW, 1)


def test_new_view_from_non_leader_is_not_evidence() -> None:
    cluster = EvidenceCluster()
    cluster.handle_event(
        2,
        message_event(
            1, build_new_view(1, tuple(build_view_change(signer, 1, None) for signer in (0, 1, 3)))
        ),
    )
    cluster.handle_event(
        2,
        message_event(
            3, build_new_view(3, tuple(build_view_change(signer, 1, None) for signer in (0, 1, 2)))
        ),
    )
    assert cluster.found == {}


def test_conflicting_vote_inside_certificate_is_detected() -> None:
    cluster = EvidenceCluster()
    cluster.handle_event(
        2, message_event(1, build_signed_vote(1, Phase.COMMIT, 0, 1, GENESIS, GENESIS))
    )
    cluster.handle_event(
        2,
        message_event(
            3, build_view_change(3, 1, build_certificate(OTHER, Phase.COMMIT, (0, 1, 3)))
        ),
    )
    assert [(evidence.signer, evidence.kind) for evidence in cluster.found[2]] == [(1, Kind.COMMIT)]


@pytest.mark.long(after=10)
@pytest.mark.parametrize("seed", range(60))
def test_honest_validators_are_never_accused(seed: int) -> None:
    """Runs include message loss, duplicates, crashes at any point, ticks and view changes. One
    validator may be malicious, and only that validator may be accused.
    """
    rng, cluster = Random(seed), EvidenceCluster()
    hostile = rng.choice((None, 0, 1, 2, 3))
    for _ in range(250):
        match rng.randrange(8):
            case 0:
                cluster.announce_work(rng.randrange(3))
            case 1:
                cluster.tick(rng.randrange(120), rng.randrange(4))
            case 2:
                node = rng.randrange(4)
                cluster.crash(node)
                cluster.restart(node)
            case 3 if hostile is not None:
                _send_malicious_message(cluster, rng, hostile)
            case 4 if cluster.wire:
                _, to, message = rng.choice(cluster.wire)
                sender = next(
                    source
                    for source, target, payload in cluster.wire
                    if (target, payload) == (to, message)
                )
                cluster.handle_event(to, engine_api.MessageReceived(sender, message))
            case _:
                loss_rate = rng.random() * 0.5
                cluster.deliver(lambda _, __, ___, lost=loss_rate: rng.random() > lost, rounds=12)  # type: ignore[misc]
    accused = {evidence.signer for reports in cluster.found.values() for evidence in reports}
    assert accused <= {hostile}
    assert cluster.chains_agree()


def _send_malicious_message(cluster: EvidenceCluster, rng: Random, hostile: int) -> None:
    """Send a plausible message signed by the malicious validator, or another validator's message
    with a forged signature.
    """
    to = rng.choice([node for node in range(4) if node != hostile])
    state = cluster.engine(to)._state
    view, height = state.view, state.final_height + rng.randrange(3)
    link = Link(bytes([rng.randrange(3)]) * 32)
    phase = rng.choice((Phase.PREPARE, Phase.COMMIT))
    vote = build_signed_vote(hostile, phase, view, height, link, state.final_link)
    match rng.randrange(4):
        case 0:
            cluster.handle_event(
                to, message_event(hostile, build_view_change(hostile, view + 1, None))
            )
        case 1:
            victim = NodeId(rng.choice([node for node in range(4) if node != hostile]))
            change = replace(build_view_change(hostile, view + 1, None), signer=victim)
            cluster.handle_event(to, message_event(hostile, change))
        case 2:
            cluster.handle_event(
                to, engine_api.MessageReceived(NodeId(hostile), MESSAGE.encode(vote))
            )
        case _:
            cluster.handle_event(
                to, message_event(hostile, build_proposal(hostile, view, str(rng.randrange(3))))
            )
    assert isinstance(vote, Vote)


def test_malicious_messages_produce_evidence() -> None:
    """Without any equivocation in the generated runs, the property above would hold vacuously."""
    cluster, rng = EvidenceCluster(), Random(5)
    cluster.announce_work()
    for _ in range(200):
        _send_malicious_message(cluster, rng, 3)
    assert {evidence.signer for reports in cluster.found.values() for evidence in reports} == {3}
