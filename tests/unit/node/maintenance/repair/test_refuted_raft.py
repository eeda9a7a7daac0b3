"""Regression tests that a repaired Raft validator rejoins whichever block it lost, even if peers
supplied more blocks than it had before.
"""

import asyncio
from pathlib import Path
from unittest.mock import patch

import pytest
from msgspec.structs import replace

from tallystick.network.wire.genesis import Genesis
from tallystick.node.core.ledger import schema
from tallystick.node.maintenance.repair.procedure import RepairTarget, repair
from tallystick.node.storage.memory_store import MemoryStore
from tests.sim.crypto import VoteKeys
from tests.sim.plan import Plan
from tests.sim.workload import genesis_of
from tests.unit.node.core import test_epoch_change as bench
from tests.unit.node.core.test_epoch_change import SPARE, Epochs, settled
from tests.unit.node.maintenance.disk import on_disk, rows_in
from tests.unit.node.maintenance.stage import Peer


def raft_lab() -> Epochs:
    def raft(plan: Plan, keys: VoteKeys) -> Genesis:
        return replace(genesis_of(plan, keys), engine="raft")

    with patch.object(bench, "genesis_of", raft):
        lab = Epochs(running=(0, 1, 2, 3, SPARE))
    lab.pass_time(3_000)
    return lab


@pytest.mark.parametrize("change", [False, True])
@pytest.mark.parametrize("lost_from_top", [0, 1, 2])
@pytest.mark.parametrize("node", [0, 2, 3])
def test_a_repaired_member_takes_its_place_again(
    tmp_path: Path, node: int, lost_from_top: int, change: bool
) -> None:
    lab = raft_lab()
    settled(lab, 2, lab.issue())
    for _ in range(3):
        settled(lab, 2, lab.pay())
    others = [each for each in (0, 2, 3) if each != node]
    lab.crash(node)
    rows, guard = lab.box(node).store.snapshot(), lab.box(node).guard.read()
    lab.pass_time(3_000)
    if change:
        settled(lab, others[0], lab.activation())
        lab.pass_time(3_000)
    settled(lab, others[0], lab.pay())
    lost = int.from_bytes(rows[schema.FINAL][:8], "big") - lost_from_top
    gone = schema.at_height(schema.BLOCK, lost)
    folder = on_disk(tmp_path, {key: rows[key] for key in rows if key != gone})
    work = RepairTarget(folder, lab.genesis, True, guard)
    peer = Peer(lab, others[0])
    done = asyncio.run(repair(work, peer.ask, check_vote=lab.keys.verify))
    assert lost in done.fetched

    lab.box(node).store = MemoryStore(rows_in(folder))
    lab.start(node)
    lab.settle()
    lab.pass_time(3_000)
    lab.crash(others[0])
    lab.pass_time(3_000)
    assert settled(lab, others[1], lab.pay())
    lab.crash(1)
    lab.pass_time(3_000)
    if change:  # a majority is three of 0, 2, 3 and the spare
        assert settled(lab, others[1], lab.pay())
        assert lab.core(node).status().epoch == 1
    assert all(box.halted is None for box in lab.boxes.values())


def test_a_repaired_ledger_ends_no_lower_than_the_members_own_record_calls_final(
    tmp_path: Path,
) -> None:
    """All rows of the last blocks are lost, together with the record of the final height."""
    lab = raft_lab()
    settled(lab, 2, lab.issue())
    for _ in range(3):
        settled(lab, 2, lab.pay())
    lab.pass_time(3_000)
    lab.crash(0)
    rows, guard = lab.box(0).store.snapshot(), lab.box(0).guard.read()
    final = int.from_bytes(rows[schema.FINAL][:8], "big")
    lost = [schema.FINAL]
    for height in (final - 1, final):
        lost += [schema.at_height(table, height) for table in (schema.BLOCK, schema.LINK)]
    folder = on_disk(tmp_path, {key: rows[key] for key in rows if key not in lost})
    work = RepairTarget(folder, lab.genesis, True, guard)
    done = asyncio.run(repair(work, Peer(lab, 2).ask, check_vote=lab.keys.verify))
    assert done.height >= final
    assert rows_in(folder)[schema.ENGINE] == rows[schema.ENGINE]
