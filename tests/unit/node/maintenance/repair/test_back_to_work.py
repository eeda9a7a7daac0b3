"""Tests that a repaired validator rejoins consensus: it remembers what it signed, catches up and
votes on new blocks.
"""

import asyncio
from pathlib import Path

import pytest

from tallystick.consensus.stall_status import Phase
from tallystick.node.core.ledger import schema
from tallystick.node.maintenance.repair.procedure import RepairTarget, repair
from tallystick.node.storage.memory_store import MemoryStore
from tests.unit.node.core.lab import Lab
from tests.unit.node.maintenance.disk import on_disk, rows_in
from tests.unit.node.maintenance.join.joiners import Members, table
from tests.unit.node.maintenance.join.test_joining_pruned import forget
from tests.unit.node.maintenance.prune.test_pruner import SHORT
from tests.unit.node.maintenance.stage import Peer, grown, stored


@pytest.mark.parametrize("height", [1, 4, 7])
def test_a_repaired_member_votes_on(tmp_path: Path, height: int) -> None:
    """Any of its blocks may be lost, including the last, while the other validators continue."""
    lab: Lab = grown()
    lab.crash(3)
    rows = lab.box(3).store.snapshot()
    guard = lab.box(3).guard.read()
    for _ in range(3):
        lab.answer(0, lab.pay())
    lost = schema.at_height(schema.BLOCK, height)
    folder = on_disk(tmp_path, {key: rows[key] for key in rows if key != lost})
    node = RepairTarget(folder, lab.genesis, True, guard)
    done = asyncio.run(repair(node, Peer(lab).ask, check_vote=lab.keys.verify))
    assert done.height >= 7
    assert height in done.fetched
    again = rows_in(folder)
    assert again[schema.GUARD] == rows[schema.GUARD]
    assert again.get(schema.ENGINE) == rows.get(schema.ENGINE)

    votes_on(lab, again)


def votes_on(lab: Lab, rows: dict[bytes, bytes]) -> None:
    """Start validator 3 with `rows` and assert that payments settle with its vote."""
    lab.box(3).store = MemoryStore(rows)
    lab.start(3)
    lab.settle()
    lab.crash(1)  # a quorum now requires the repaired validator
    lab.sent.clear()
    for _ in range(2):
        token = lab.submit(0, lab.pay(valid_until_ms=lab.now_ms + 15_000))
        for _ in range(20):
            if token in lab.told:
                break
            lab.pass_time(500)
        assert lab.told[token][0].state == "final"
    assert lab.said(3)
    assert all(box.halted is None for box in lab.boxes.values())
    lab.pass_time(1_000)
    assert len({lab.core(each).ledger.state.root for each in (0, 2, 3)}) == 1


@pytest.mark.parametrize("why", ["it was away for too long", "its disk is damaged"])
def test_where_nobody_has_old_blocks_a_member_comes_back_from_a_snapshot_with_its_promises(
    tmp_path: Path, why: str
) -> None:
    lab = grown(SHORT)
    if why == "it was away for too long":
        lab.crash(3)
    lab.pass_time(430_000)
    assert lab.answer(0, lab.pay(valid_until_ms=lab.now_ms + 5_000)).state == "final"
    for other in (0, 1, 2):
        forget(lab, other, tmp_path)
    if why == "its disk is damaged":
        forget(lab, 3, tmp_path)
        rows = stored(lab, 3)
        del rows[max(table(rows, schema.ACCOUNT))]
        lab.crash(3)
    else:
        lab.start(3)
        lab.pass_time(10_000)
        said = lab.core(3).status().waiting
        assert (said.phase, "--from-snapshot" in said.unblocks) == (Phase.PEOPLE, True)
        rows = stored(lab, 3)
        lab.crash(3)
    guard = lab.box(3).guard.read()
    folder = on_disk(tmp_path / "data", rows)
    node = RepairTarget(folder, lab.genesis, True, guard)
    done = asyncio.run(
        repair(
            node,
            Peer(lab).ask,
            check_vote=lab.keys.verify,
            sources=Members(lab),
            snapshot=why == "it was away for too long",
        )
    )
    assert done.height == lab.core(0).ledger.height
    again = rows_in(folder)
    assert again[schema.GUARD] == rows[schema.GUARD]
    votes_on(lab, again)
