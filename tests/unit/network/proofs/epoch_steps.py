"""Two validator sets, and the certified epoch steps between them."""

from tallystick.network.proofs.merkle import Tree
from tallystick.network.proofs.quorum_certificates import Certificate, CertVote
from tallystick.network.proofs.receipts import EpochStep
from tallystick.network.wire.blocks import Header, Result, compute_link
from tallystick.network.wire.ids import Epoch, Height, Link, NodeId, View
from tallystick.network.wire.membership import EpochMembers, MemberEntry, members_digest
from tallystick.network.wire.vote_signing import Phase, vote_message
from tests.unit.network.proofs.evidence import CHAIN, GENESIS, TIME_MS
from tests.unit.network.wire.examples import vote_key

EMPTY = Tree([]).root


def make_member(number: int) -> MemberEntry:
    """Return validator `number`, which has vote key `number + 1` as in the example genesis."""
    key = vote_key(number + 1).public_key().public_bytes_raw()
    return MemberEntry(NodeId(number), f"m{number}", GENESIS.participants[0].id, key, bytes(32))


def make_members(epoch: int, *numbers: int) -> EpochMembers:
    return EpochMembers(epoch, tuple(map(make_member, numbers)))


def make_header(epoch: int, height: int) -> Header:
    parent = height.to_bytes(32, "big")
    return Header(1, CHAIN, 0, epoch, height, parent, bytes(32), TIME_MS + height, 0, EMPTY)


def make_certificate(
    head: Header, result: Result, *signers: int, epoch: int | None = None
) -> Certificate:
    link, parent = compute_link(head, result), Link(head.parent_link)
    position = Epoch(head.epoch if epoch is None else epoch), View(0), Height(head.height)
    message = vote_message(CHAIN, 0, *position, Phase.COMMIT, link, parent)
    votes = tuple(
        CertVote(NodeId(signer), vote_key(signer + 1).sign(message)) for signer in signers
    )
    return Certificate(Phase.COMMIT, *position, link, parent, votes)


def make_epoch_step(epoch: int, height: int, opens: EpochMembers, *signers: int) -> EpochStep:
    block_header, result = (
        make_header(epoch, height),
        Result(bytes(32), EMPTY, members_digest(opens)),
    )
    return EpochStep(block_header, result, make_certificate(block_header, result, *signers), opens)


FIRST = make_epoch_step(0, 5, make_members(1, 0, 1, 2, 9), 0, 1, 3)
"""The first epoch change: validator 3 is replaced by its spare, 9."""
SECOND = make_epoch_step(1, 8, make_members(2, 0, 1, 9, 4), 0, 2, 9)
