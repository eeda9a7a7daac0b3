"""Tests that verify, re-execute, join, repair and compare work on a ledger after a protocol
upgrade.
"""

import asyncio
from pathlib import Path

import pytest

from tallystick.contracts.protocol_levels import LEVEL, LEVEL_KEY, NEWEST, LevelRecord
from tallystick.network.wire.errors import OperationalError
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.maintenance.repair.procedure import RepairTarget, repair
from tallystick.node.maintenance.verify.findings import Depth
from tallystick.node.maintenance.verify.procedure import verify
from tallystick.node.storage.memory_store import MemoryStore
from tests.unit.node.core.raising import Levels
from tests.unit.node.maintenance.disk import on_disk, rows_in
from tests.unit.node.maintenance.join.joiners import Members, equals_executed, joined
from tests.unit.node.maintenance.stage import Peer


@pytest.fixture(scope="module")
def lab() -> Levels:
    lab = Levels()
    assert lab.answered(lab.submit(0, lab.pay())) is not None
    assert lab.answered(lab.submit(0, lab.raises())) is not None
    for node in range(4):
        assert lab.answered(lab.submit(node, lab.pay())) is not None
    lab.pass_time(500)
    return lab


def rows_of(lab: Levels, node: int = 0) -> dict[bytes, bytes]:
    return lab.box(node).store.snapshot()


@pytest.mark.parametrize("level", list(Depth))
def test_it_is_sound_and_executes_to_the_same_bytes_again(lab: Levels, level: Depth) -> None:
    report = verify(MemoryStore(rows_of(lab)), lab.genesis, level, check_vote=lab.keys.verify)
    assert report.findings == ()


def test_whoever_joins_from_a_snapshot_is_at_the_same_level(lab: Levels) -> None:
    store, _ = joined(lab, Members(lab))
    equals_executed(lab, store)
    assert Ledger(lab.genesis, store).state.record(LEVEL_KEY) is not None


def test_a_repair_executes_the_raise_again(lab: Levels, tmp_path: Path) -> None:
    rows = rows_of(lab, 3)
    damaged = {**rows, schema.RECORD + LEVEL_KEY: LEVEL.encode(LevelRecord(1, 2)) + b"x"}
    folder = on_disk(tmp_path, damaged)
    node = RepairTarget(folder, lab.genesis, True, lab.box(3).guard.read())
    asyncio.run(repair(node, Peer(lab, 1).ask, check_vote=lab.keys.verify))
    assert rows_in(folder)[schema.RECORD + LEVEL_KEY] == rows[schema.RECORD + LEVEL_KEY]


def test_a_ledger_above_the_levels_that_we_know_is_refused_in_words(lab: Levels) -> None:
    later = LEVEL.encode(LevelRecord(1, NEWEST + 1))
    with pytest.raises(OperationalError, match="install a newer release"):
        Ledger(lab.genesis, MemoryStore({**rows_of(lab), schema.RECORD + LEVEL_KEY: later}))
