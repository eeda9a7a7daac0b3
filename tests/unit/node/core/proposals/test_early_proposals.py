"""Tests that a leader sends proposals without waiting for its disk once one of its votes in that
view is durable. This is safe because it never resumes leading that view after a restart.
"""

from collections import Counter

from tallystick.consensus.pbft.messages import Proposal
from tallystick.node.core.ledger.block_data import BLOCK_DATA
from tests.unit.node.core.lab import Lab


def proposals(lab: Lab, leader: int) -> dict[tuple[int, int], set[bytes]]:
    """Map each (view, height) to the blocks that `leader` proposed there."""
    found: dict[tuple[int, int], set[bytes]] = {}
    for message in lab.said(leader):
        if isinstance(message, Proposal):
            height = BLOCK_DATA.decode(message.block).header.height
            found.setdefault((message.view, height), set()).add(message.block)
    return found


def test_the_first_proposal_of_a_view_waits_for_the_disk() -> None:
    lab = Lab(running=())
    lab.box(0).held = []
    for node in range(4):
        lab.start(node)
    lab.settle()
    lab.submit(0, lab.issue())
    assert proposals(lab, 0) == {}
    lab.disk_goes_on(0)
    assert proposals(lab, 0) != {}


def test_later_ones_do_not_and_a_crash_costs_nothing_but_the_view() -> None:
    lab = Lab()
    assert lab.answer(1, lab.issue()).state == "final"
    before = lab.core(0).ledger.height
    lab.box(0).held = []
    assert lab.answer(1, lab.pay()).state == "final"
    lab.crash(0)
    lab.box(0).held = None
    lab.start(0)
    assert lab.core(0).ledger.height == before
    lab.settle()
    lab.pass_time(2_000)
    assert lab.answer(0, lab.pay()).state == "final"
    assert len(set(lab.heights())) == 1
    assert lab.box(0).halted is None, "its peers hold a proposal that its guard does not know"
    assert max(map(len, proposals(lab, 0).values())) == 1


def test_a_leader_that_is_shown_its_own_view_after_a_restart_does_not_lead_it_again() -> None:
    """Any validator can relay the new-view message, but the leader may have forgotten proposals
    that it made in that view.
    """
    lab = Lab()
    lab.crash(0)
    lab.pass_time(2_000)
    assert lab.answer(1, lab.issue()).state == "final"
    view = lab.core(1).status().view
    leader = lab.core(1).status().leader
    lab.start(0)
    lab.settle()
    lab.cut |= {(leader, other) for other in range(4)}
    lab.box(leader).held = []
    lab.submit(leader, lab.pay())
    forgotten = max(height for at, height in proposals(lab, leader) if at == view)
    assert forgotten > lab.core(leader).ledger.height
    lab.crash(leader)
    lab.box(leader).held = None
    lab.cut.clear()
    lab.start(leader)
    lab.settle()
    lab.submit(leader, lab.pay())
    lab.pass_time(2_000)
    assert lab.answer(leader, lab.pay()).state == "final"
    assert Counter(map(len, proposals(lab, leader).values())).keys() == {1}
    assert len(set(lab.heights())) == 1
