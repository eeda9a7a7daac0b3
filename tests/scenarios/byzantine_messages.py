"""Builds the messages that a Byzantine validator can send in a scenario.

It can sign statements with its own key, and assemble certificates from votes that were really cast.

    proposal view=0 block=X
    prepare|commit view=0 block=X
    complaint view=0
    view-change view=1 shows=nothing|prepared:0:b1|committed:0:b1
    new-view view=1 from=ACD [liar-shows=…]
    decided committed:0:b1

`new-view` uses the view changes that the listed validators sent. If the Byzantine validator is
listed, `liar-shows` gives its certificate, in the format of `shows`.
"""

from tallystick.consensus.pbft.messages import (
    MESSAGE,
    Complaint,
    Decided,
    Message,
    NewView,
    Proposal,
    ViewChange,
    Vote,
    changes_digest,
)
from tallystick.network.proofs.quorum_certificates import Certificate, CertVote, pbft_quorum_size
from tallystick.network.wire.ids import Epoch, Height, Link, NodeId, View
from tallystick.network.wire.vote_signing import (
    Phase,
    build_new_view_message,
    build_proposal_message,
    build_view_change_message,
)
from tests.scenarios.harness import ConsensusHarness, InvariantViolation, require
from tests.scenarios.transcript import NODE_LETTERS
from tests.unit.consensus.pbft.cluster import CHAIN, Keys, build_signed_vote

Archive = list[tuple[NodeId, NodeId | None, bytes]]
EPOCH = Epoch(0)


def build_message(
    harness: ConsensusHarness, byzantine_node: NodeId, said: list[str], archive: Archive
) -> bytes:
    require(
        byzantine_node in harness.liars,
        f"{NODE_LETTERS[byzantine_node]} is no liar: a play speaks for liars only",
    )
    options = dict(token.split("=", 1) for token in said[1:] if "=" in token)
    view = View(int(options.get("view", "0")))
    outgoing: Message
    match said[0]:
        case "proposal":
            block = harness.blocks[_find_block_hash(harness, options["block"])]
            payload = build_proposal_message(
                CHAIN, 0, EPOCH, view, block.height, block.link, block.parent_link
            )
            outgoing = Proposal(EPOCH, view, block.data, Keys(byzantine_node).sign(payload))
        case "prepare" | "commit":
            block = harness.blocks[_find_block_hash(harness, options["block"])]
            phase = Phase[said[0].upper()]
            outgoing = build_signed_vote(
                byzantine_node, phase, view, block.height, block.link, block.parent_link
            )
        case "complaint":
            outgoing = Complaint(EPOCH, view)
        case "view-change":
            outgoing = _build_view_change(
                byzantine_node, view, _build_certificate(harness, options["shows"], archive)
            )
        case "new-view":
            outgoing = _build_new_view(harness, byzantine_node, view, options, archive)
        case "decided":
            certificate = _build_certificate(harness, said[1], archive)
            if certificate is None:
                raise InvariantViolation("there is nothing to show")
            outgoing = Decided(certificate)
        case _:
            raise InvariantViolation(f"a liar cannot say {said[0]!r}")
    return MESSAGE.encode(outgoing)


def _find_block_hash(harness: ConsensusHarness, name: str) -> Link:
    return {block_name: link for link, block_name in harness.block_names.items()}[name]


def _build_view_change(signer: NodeId, view: View, certificate: Certificate | None) -> ViewChange:
    if certificate is None:
        certificate_fields = (0, View(0), Height(0), Link(bytes(32)))
    else:
        certificate_fields = (
            certificate.phase,
            certificate.view,
            certificate.height,
            certificate.link,
        )
    payload = build_view_change_message(CHAIN, 0, EPOCH, view, *certificate_fields)
    return ViewChange(EPOCH, view, signer, certificate, Keys(signer).sign(payload))


def _build_certificate(
    harness: ConsensusHarness, name: str, archive: Archive
) -> Certificate | None:
    """Build a certificate from the votes that honest validators have sent and the Byzantine
    validators' own votes.
    """
    if name == "nothing":
        return None
    phase_name, view_text, block_name = name.split(":")
    phase = Phase.COMMIT if phase_name == "committed" else Phase.PREPARE
    view, block = View(int(view_text)), harness.blocks[_find_block_hash(harness, block_name)]
    votes: dict[NodeId, Vote] = {
        byzantine_node: build_signed_vote(
            byzantine_node, phase, view, block.height, block.link, block.parent_link
        )
        for byzantine_node in harness.liars
    }
    for sender, _, data in archive:
        decoded = MESSAGE.decode(data)
        if isinstance(decoded, Vote) and (decoded.phase, decoded.view, decoded.link) == (
            phase,
            view,
            block.link,
        ):
            votes[sender] = decoded
    quorum = pbft_quorum_size(len(harness.ids))
    require(len(votes) >= quorum, f"{name} does not exist: only {len(votes)} voted for it")
    quorum_votes = tuple(CertVote(node, votes[node].signature) for node in sorted(votes)[:quorum])
    return Certificate(
        phase, EPOCH, view, block.height, block.link, block.parent_link, quorum_votes
    )


def _build_new_view(
    harness: ConsensusHarness,
    byzantine_node: NodeId,
    view: View,
    options: dict[str, str],
    archive: Archive,
) -> NewView:
    changes: dict[NodeId, ViewChange] = {}
    for _, _, data in archive:
        decoded = MESSAGE.decode(data)
        if isinstance(decoded, ViewChange) and decoded.view == view:
            changes[decoded.signer] = decoded
    if "liar-shows" in options:
        changes[byzantine_node] = _build_view_change(
            byzantine_node, view, _build_certificate(harness, options["liar-shows"], archive)
        )
    selected_changes = tuple(
        changes[NodeId(NODE_LETTERS.index(node_letter))] for node_letter in sorted(options["from"])
    )
    digest = changes_digest(selected_changes)
    payload = build_new_view_message(CHAIN, 0, EPOCH, view, digest)
    return NewView(EPOCH, view, selected_changes, Keys(byzantine_node).sign(payload))
