"""Property test that any q view changes from any reachable state select exactly one tip, which
preserves all committed blocks.

Reachable states come from running views in which random subsets of PREPARE and COMMIT messages
arrive, followed by a view change with a random quorum. The test would have caught indy-plenum #1506
(no tip selected), and selection by view alone or by height alone.
"""

from itertools import combinations

from hypothesis import given, settings
from hypothesis import strategies as st

from tallystick.consensus.pbft.messages import Proposal, ViewChange
from tallystick.consensus.pbft.view_change import select_tip, sign_view_change
from tallystick.network.proofs.quorum_certificates import pbft_quorum_size
from tallystick.network.wire.ids import NodeId, View
from tests.unit.consensus.pbft.cluster import PbftCluster, is_commit

MEMBERS = 4
subsets = st.sets(st.integers(0, MEMBERS - 1))


@st.composite
def delivery_schedules(draw: st.DrawFn) -> list[tuple[set[int], set[int], set[int]]]:
    """Draw, for each view, the validators that receive proposals, PREPAREs and COMMITs."""
    return [(draw(subsets), draw(subsets), draw(subsets)) for _ in range(draw(st.integers(1, 4)))]


@settings(max_examples=120, deadline=None)
@given(delivery_schedules(), st.integers(1, 2))
def test_every_view_change_quorum_selects_the_same_safe_chain_tip(
    views: list[tuple[set[int], set[int], set[int]]], pipeline: int
) -> None:
    cluster = PbftCluster(MEMBERS, pipeline=pipeline, block_max=1)
    for proposed, prepared, committed in views:
        cluster.announce_work(2)

        def should_deliver(
            _: NodeId,
            to: NodeId,
            message: object,
            recipients: tuple[set[int], ...] = (proposed, prepared, committed),
        ) -> bool:
            if isinstance(message, Proposal):
                return to in recipients[0]
            if is_commit(message):  # type: ignore[arg-type]
                return to in recipients[2]
            return to in recipients[1]

        cluster.deliver(should_deliver)
        cluster.drop_messages()
        assert_quorums_pick_safe_tip(cluster)
        cluster.tick(1_000)
        cluster.tick(1_000)
        cluster.deliver(lambda _, __, message: isinstance(message, ViewChange))
        cluster.deliver(lambda _, __, message: not isinstance(message, Proposal))
        cluster.drop_messages()
    assert_quorums_pick_safe_tip(cluster)
    assert cluster.chains_agree()


def assert_quorums_pick_safe_tip(cluster: PbftCluster) -> None:
    """Check that if all validators changed view now, each quorum would select a unique tip at or
    above every committed block.
    """
    states = [cluster.engine(node)._state for node in range(cluster.members)]
    changes = [
        sign_view_change(state, View(state.view + 1), state.high_certificate) for state in states
    ]
    committed = max((member.disk.height for member in cluster.validators.values()), default=0)
    links = max((member.chain for member in cluster.validators.values()), key=len)
    for quorum in combinations(changes, pbft_quorum_size(cluster.members)):
        tip = select_tip(quorum)
        assert tip == select_tip(tuple(reversed(quorum)))
        certificates = [change.certificate for change in quorum if change.certificate is not None]
        ranks = [
            certificate.rank for certificate in certificates if tip and certificate.rank == tip.rank
        ]
        tip_links = {
            certificate.link for certificate in certificates if tip and certificate.rank == tip.rank
        }
        assert len(tip_links) <= 1, f"two tips of one rank {ranks}"
        if committed:
            assert tip is not None, "a committed block is unknown to a quorum"
            assert tip.height >= committed
            assert is_descendant(cluster, tip.link, links[committed - 1], committed)


def is_descendant(cluster: PbftCluster, link: bytes, ancestor: bytes, height: int) -> bool:
    """Return whether the block `link` is `ancestor` or one of its descendants."""
    while link != ancestor:
        block = cluster.blocks.get(link)  # type: ignore[call-overload]
        if block is None or block.height <= height:
            return False
        link = block.parent_link
    return True
