"""Tests the observer's snapshot writer on a real database."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from tallystick.network.wire.errors import OperationalError
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.maintenance.replay.snapshot_keeper import SnapshotKeeper, SnapshotPolicy
from tallystick.node.maintenance.replay.state_snapshots import SEGMENT, StoredState, snapshots_in
from tallystick.node.storage.leveldb import LevelStore
from tests.unit.node.maintenance.stage import grown, stored


@pytest.fixture(scope="module")
def ledger(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Ledger]:
    lab = grown()
    with closing(LevelStore(tmp_path_factory.mktemp("data"))) as store:
        store.write([stored(lab)])
        yield Ledger(lab.genesis, store)


def keeper(ledger: Ledger, folder: Path, bytes_max: int = 10**6) -> SnapshotKeeper:
    return SnapshotKeeper(ledger, ledger.store, SnapshotPolicy(folder, 1, bytes_max), tuple)


async def test_a_snapshot_is_the_state_of_the_last_block(ledger: Ledger, tmp_path: Path) -> None:
    (tmp_path / "draft").mkdir()  # left by a crash
    assert await keeper(ledger, tmp_path).write() == ledger.blocks.header
    (snapshot,), state = snapshots_in(tmp_path), StoredState("ledger", ledger.height, ledger.store)
    assert snapshot.head() == state.head()
    assert set().union(*snapshot.rows()) == set().union(*map(SEGMENT.decode, state.chunks()))
    assert list(tmp_path.iterdir()) == [snapshot.path]


async def test_a_snapshot_above_the_limit_leaves_nothing(ledger: Ledger, tmp_path: Path) -> None:
    with pytest.raises(OperationalError, match="snapshots_mb_max"):
        await keeper(ledger, tmp_path, 100).write()
    assert list(tmp_path.iterdir()) == []


async def test_stopping_abandons_the_snapshot(ledger: Ledger, tmp_path: Path) -> None:
    stopped = keeper(ledger, tmp_path)
    await stopped.stop()
    assert await stopped.write() is None
    assert list(tmp_path.iterdir()) == []
