"""Tests that maintenance operations work on a ledger joined from a snapshot, and that it reports
which data it never had.
"""

import asyncio
from pathlib import Path

import pytest
from msgspec.structs import replace

from tallystick.network.wire.errors import OperationalError
from tallystick.network.wire.ids import NodeId
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.block_record import BLOCK_RECORD
from tallystick.node.core.ledger.ledger import _encode
from tallystick.node.maintenance.repair.procedure import RepairTarget, repair
from tallystick.node.maintenance.verify.findings import Depth
from tallystick.node.maintenance.verify.ledger_diff import StoredLedger, compare
from tallystick.node.storage.memory_store import MemoryStore
from tests.unit.node.core.lab import Lab
from tests.unit.node.core.test_epoch_change import SPARE, Epochs, settled
from tests.unit.node.maintenance.backup.test_backup import made, taken
from tests.unit.node.maintenance.disk import on_disk, rows_in
from tests.unit.node.maintenance.join.joiners import SAME, Members, equals_executed, joined, table
from tests.unit.node.maintenance.repair.test_refuted_raft import raft_lab
from tests.unit.node.maintenance.stage import Peer, grown, looked, stored, with_byte


@pytest.fixture(scope="module")
def lab() -> Lab:
    return grown()


@pytest.fixture(scope="module")
def rows(lab: Lab) -> dict[bytes, bytes]:
    return joined(lab, Members(lab))[0].snapshot()


def test_its_backup_proves_the_root_and_says_where_transactions_begin(
    lab: Lab, rows: dict[bytes, bytes], tmp_path: Path
) -> None:
    taken(lab, made(lab, tmp_path / "backup", rows))
    without = {key: value for key, value in rows.items() if key != schema.WHOLE_FROM}
    with pytest.raises(OperationalError, match="some of its transactions are missing"):
        taken(lab, made(lab, tmp_path / "without", without))


def test_transactions_that_are_lost_are_not_taken_for_a_snapshot(
    lab: Lab, rows: dict[bytes, bytes]
) -> None:
    """A row records the height from which blocks are complete. Below it, only transactions that
    used no id must be present.
    """
    bare = {**stored(lab), **{key: rows[key] for key in table(rows, schema.BLOCK)}}
    found = looked(lab, bare, Depth.MERKLE).findings
    assert {each.what for each in found} == {"some of its transactions are missing"}
    for key, value in table(rows, schema.BLOCK).items():
        record = BLOCK_RECORD.decode(value)
        if any(record.bodies):
            blank = replace(record, bodies=(b"",) * len(record.bodies))
            found = looked(lab, {**rows, key: _encode(blank)}, Depth.MERKLE).findings
            assert [each.what for each in found] == ["a transaction that used no id is missing"]
            break
    else:
        pytest.fail("nothing was consumed by its body alone")


@pytest.mark.parametrize("name", [*SAME, schema.BLOCK], ids=lambda name: name.decode())
def test_a_changed_row_of_any_table_is_found(
    lab: Lab, rows: dict[bytes, bytes], name: bytes
) -> None:
    for key, value in table(rows, name).items():
        last = len(value) - 1 - (8 if name == schema.REJECTED else 0)
        report = looked(lab, {**rows, key: with_byte(value, last)}, Depth.MERKLE)
        assert report.findings, key.hex()


def test_a_damaged_one_is_made_again_from_whole_blocks_of_peers(
    lab: Lab, rows: dict[bytes, bytes], tmp_path: Path
) -> None:
    key = max(table(rows, schema.BLOCK))
    folder = on_disk(tmp_path, {**rows, key: with_byte(rows[key], 40)})
    node = RepairTarget(folder, lab.genesis, member=False)
    with pytest.raises(OperationalError, match=r"BELOW_SNAPSHOT.*--from-snapshot"):
        asyncio.run(repair(node, None, check_vote=lab.keys.verify))
    done = asyncio.run(repair(node, Peer(lab).ask, check_vote=lab.keys.verify))
    assert done.fetched == tuple(range(1, done.height + 1))
    again = rows_in(folder)
    assert schema.WHOLE_FROM not in again
    assert looked(lab, again, Depth.EXECUTE).findings == ()


def test_compared_with_an_executed_one_it_is_the_same(lab: Lab, rows: dict[bytes, bytes]) -> None:
    ours, theirs = StoredLedger("joined", MemoryStore(rows)), StoredLedger("whole", MemoryStore(stored(lab)))  # fmt: skip
    assert compare(ours, theirs, lab.genesis).kind == "same"
    key = max(table(rows, schema.ACCOUNT))
    other = StoredLedger("joined", MemoryStore({**rows, key: with_byte(rows[key], 30)}))
    assert compare(other, theirs, lab.genesis).kind == "rows"


@pytest.mark.parametrize("engine", ["pbft", "raft"])
def test_a_bank_with_an_empty_disk_joins_under_its_spare_id_and_votes(engine: str) -> None:
    """The bank joins twice: in the genesis epoch, and again after the validator set has changed."""
    lab = Epochs(running=(0, 1, 2, 3)) if engine == "pbft" else raft_lab()
    lab.crash(SPARE)
    settled(lab, 0, lab.issue())
    for node in (0, 2, 3):
        settled(lab, node, lab.pay())
    store, _ = joined(lab, Members(lab))
    lab.box(SPARE).store = MemoryStore(store.snapshot())
    lab.start(SPARE)
    lab.settle()
    settled(lab, 2, lab.activation())
    lab.pass_time(3_000)
    assert lab.core(SPARE).votes
    assert lab.core(SPARE).ledger.blocks.whole_from > 1
    lab.crash(1)
    lab.crash(3)  # all three remaining validators are needed for a quorum
    for node in (0, 2, SPARE):
        settled(lab, node, lab.pay())
    lab.pass_time(3_000)
    assert lab.level()
    assert all(box.halted is None for box in lab.boxes.values())

    store, attempt = joined(lab, Members(lab, (0, 2, SPARE)))
    assert attempt.dropped == {}
    equals_executed(lab, store)
    report = looked(lab, store.snapshot(), Depth.MERKLE)
    assert report.findings == ()
    assert table(store.snapshot(), schema.EPOCH) != {}


def test_a_false_set_of_members_is_refused_and_its_giver_named() -> None:
    lab = Epochs(running=(0, 1, 2, 3))
    settled(lab, 0, lab.issue())
    lab.start(SPARE)
    settled(lab, 2, lab.activation())
    lab.pass_time(500)
    settled(lab, 0, lab.pay())

    def others(_: object, answer: object) -> object:
        opens = getattr(answer, "opens", None)
        if opens is None:
            return answer
        return replace(answer, opens=replace(opens, members=opens.members[:-1]))  # type: ignore[type-var]

    members = Members(lab, (0, 2, 3))
    for peer in (2, 3):
        members.spoil[NodeId(peer)] = others  # type: ignore[assignment]
    store, attempt = joined(lab, members)
    equals_executed(lab, store)
    assert set(attempt.dropped) <= {NodeId(2), NodeId(3)}
    assert attempt.dropped
    assert all(
        "the validator set does not match the digest in the block" in why
        for why in attempt.dropped.values()
    )
