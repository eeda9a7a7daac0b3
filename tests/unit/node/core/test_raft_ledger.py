"""Tests that the certified ledger serves as Raft's snapshot, and that a replica's other Raft state
stays bounded in memory and on disk.
"""

from unittest.mock import patch

import pytest
from msgspec.structs import replace

from tallystick.consensus.raft import Raft
from tallystick.consensus.raft.state import KEPT_BELOW_FINAL, RECORD
from tallystick.node.core.ledger import schema
from tests.sim.workload import genesis_of
from tests.unit.node.core import lab as bench
from tests.unit.node.core.lab import Lab

BLOCKS = 3 * KEPT_BELOW_FINAL


@pytest.fixture
def lab() -> Lab:
    with patch.object(bench, "genesis_of", lambda *of: replace(genesis_of(*of), engine="raft")):
        lab = Lab()
    lab.pass_time(3_000)
    return lab


def settle(lab: Lab, node: int, blocks: int) -> None:
    until = lab.core(node).ledger.height + blocks
    while lab.core(node).ledger.height < until:
        lab.submit(node, lab.issue(amount_minor=1))
        lab.pass_time(20)


def test_the_log_stays_bounded_while_the_ledger_grows(lab: Lab) -> None:
    settle(lab, 0, BLOCKS)
    for node in range(4):
        box, engine = lab.box(node), lab.core(node)._engine
        assert isinstance(engine, Raft)
        log, final = engine._state.log, engine._state.final_height
        in_flight = log.last_height - final
        assert len(log.entries) <= KEPT_BELOW_FINAL + in_flight
        rows = RECORD.decode(box.store.get(schema.ENGINE) or b"").rows
        assert len(rows) == in_flight <= 2
        pending = list(box.store.scan(schema.PENDING))
        assert len(pending) <= in_flight


def test_who_missed_more_than_the_log_is_brought_up_from_the_certified_ledger(lab: Lab) -> None:
    """The node catches up twice in a row. It re-executes every block instead of trusting a peer's
    state.
    """
    for _ in range(2):
        missed_from = lab.core(3).ledger.height
        lab.crash(3)
        settle(lab, 0, BLOCKS)
        engine = lab.core(0)._engine
        assert isinstance(engine, Raft)
        assert engine._state.log.base_height > missed_from + 1
        lab.start(3)
        lab.pass_time(3_000)
        assert lab.core(3).ledger.height == lab.core(0).ledger.height
        assert lab.core(3).ledger.state.root == lab.core(0).ledger.state.root
    lab.crash(0)
    lab.pass_time(3_000)
    settle(lab, 1, 2)
    assert lab.core(3).ledger.height == lab.core(1).ledger.height, "a majority needs it, and has it"


def test_a_block_whose_finality_was_not_durable_is_still_in_the_log(lab: Lab) -> None:
    """Otherwise two validators' logs would start after a block that their ledgers lack and that the
    third never received (fabric PR 3584).
    """
    leader = next(node for node in range(4) if lab.core(node).leads)
    first, second, absent = (node for node in range(4) if node != leader)
    away = {pair for node in range(4) for pair in ((absent, node), (node, absent))}
    lab.cut = away | {(first, second), (second, first)}
    lab.submit(leader, lab.issue())
    final = lab.core(leader).ledger
    assert lab.heights().count(final.height) == 1, "only the leader has heard all signatures"
    for node in (first, second):
        lab.box(node).held = []
    lab.cut = away
    lab.pass_time(100)
    assert lab.heights().count(final.height) == 3
    for node in (leader, first, second):
        lab.crash(node)
        lab.box(node).held = None
    lab.cut = set()
    for node in (first, second):
        lab.start(node)
    lab.pass_time(5_000)
    assert lab.core(absent).ledger.height > final.height
    known = lab.core(absent).ledger.store.get(schema.at_height(schema.LINK, final.height))
    assert known == final.link
