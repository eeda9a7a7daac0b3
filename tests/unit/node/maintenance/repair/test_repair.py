"""Tests that corruption on a real disk is detected and repaired from certified blocks. If the
node's own consensus records are damaged, the repair is refused.
"""

import asyncio
import os
from pathlib import Path

import pytest
from msgspec.structs import replace

from tallystick.consensus.accountability.double_sign_guard import GUARD_RECORD
from tallystick.network.wire.errors import InvariantError, OperationalError
from tallystick.network.wire.transactions.codec import body_id
from tallystick.network.wire.vote_signing import batch_digest
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.block_data import BLOCK_DATA
from tallystick.node.core.ledger.block_record import BLOCK_RECORD
from tallystick.node.core.ledger.ledger import Ledger, _encode
from tallystick.node.core.ledger.state_loader import check_network
from tallystick.node.core.messages import Blocks
from tallystick.node.maintenance import data_folder as folder_module
from tallystick.node.maintenance.atomic_swap import StagingFolder, unfinished
from tallystick.node.maintenance.data_folder import DataFolder
from tallystick.node.maintenance.repair.procedure import Repaired, RepairTarget, repair
from tallystick.node.maintenance.repair.rebuild import AskPeers, LedgerRebuilder
from tallystick.node.maintenance.repair.safety_state import VoteRecordLost, recover_commitments
from tallystick.node.storage.leveldb import LevelStore
from tallystick.node.storage.memory_store import MemoryStore
from tests.unit.node.core.lab import Lab
from tests.unit.node.maintenance.disk import flip, flip_value, on_disk, rows_in
from tests.unit.node.maintenance.stage import DERIVED, Peer, grown, stored, with_byte


@pytest.fixture(scope="module")
def lab() -> Lab:
    return grown()


@pytest.fixture
def rows(lab: Lab) -> dict[bytes, bytes]:
    return stored(lab)


def mended(
    lab: Lab,
    folder: Path,
    ask: AskPeers | None,
    rebuild: bool = False,
    give_up_held: bool = False,
) -> Repaired:
    node = RepairTarget(folder, lab.genesis, True, lab.box(0).guard.read())
    return asyncio.run(
        repair(
            node,
            ask,
            rebuild=rebuild,
            give_up_held=give_up_held,
            check_vote=lab.keys.verify,
        )
    )


def block_key(height: int) -> bytes:
    return schema.at_height(schema.BLOCK, height)


def same_ledger(lab: Lab, folder: Path, rows: dict[bytes, bytes]) -> None:
    """Assert that the ledger matches `rows`, ignoring certificates, because a block from a peer may
    carry a later block's certificate.
    """
    assert unfinished(folder) is None
    assert {key: uncertified(key, value) for key, value in rows_in(folder).items()} == {
        key: uncertified(key, value) for key, value in rows.items()
    }


def uncertified(key: bytes, value: bytes) -> object:
    if key[:1] != schema.BLOCK:
        return value
    record = BLOCK_RECORD.decode(value)
    return record.header, record.result, record.bodies, record.outcomes


def test_a_sound_ledger_is_left_alone(lab: Lab, rows: dict[bytes, bytes], tmp_path: Path) -> None:
    folder = on_disk(tmp_path, rows)
    done = mended(lab, folder, None)
    assert (done.rebuilt, done.findings, done.kept) == (False, (), None)
    same_ledger(lab, folder, rows)


@pytest.mark.parametrize("table", DERIVED, ids=lambda table: table.decode())
def test_a_flipped_bit_in_any_table_of_the_ledger_is_mended(
    lab: Lab, rows: dict[bytes, bytes], tmp_path: Path, table: bytes
) -> None:
    """LevelDB's checksum detects the flip. The affected LevelDB block is lost, but it contains none
    of this node's consensus records.
    """
    beside = {key for key in rows if key[:1] == b"m" or key[:1] > table}
    ours = {key: rows[key] for key in rows if key not in beside}
    folder = on_disk(tmp_path, ours, block_bytes=1_024)
    ledger = LevelStore(folder)
    # these rows stay in the log, unaffected by the flip
    ledger.write([{key: rows[key] for key in beside}])
    ledger.close()
    flip_value(folder, rows[max(key for key in rows if key.startswith(table))])
    peer = Peer(lab)
    done = mended(lab, folder, peer.ask)
    assert done.rebuilt
    assert done.findings
    assert done.state_root == lab.core(0).ledger.state.root
    assert done.kept is not None
    assert done.kept.is_dir()
    same_ledger(lab, folder, rows)


@pytest.mark.parametrize("table", [*DERIVED, schema.FINAL], ids=lambda table: table.decode())
def test_a_row_with_another_value_is_mended_without_a_peer_unless_it_is_a_block(
    lab: Lab, rows: dict[bytes, bytes], tmp_path: Path, table: bytes
) -> None:
    key = max(key for key in rows if key.startswith(table))
    folder = on_disk(tmp_path, {**rows, key: with_byte(rows[key], len(rows[key]) // 2)})
    peer = Peer(lab)
    done = mended(lab, folder, peer.ask)
    assert done.rebuilt
    assert bool(peer.asked) == (table == schema.BLOCK)
    same_ledger(lab, folder, rows)


def test_a_damaged_last_height_does_not_shorten_the_ledger(
    lab: Lab, rows: dict[bytes, bytes], tmp_path: Path
) -> None:
    for height in (3, 2**60):
        folder = on_disk(
            tmp_path / str(height), {**rows, schema.FINAL: height.to_bytes(8, "big") + bytes(32)}
        )
        assert mended(lab, folder, None).height == 7
        same_ledger(lab, folder, rows)


def test_a_missing_block_that_no_peer_has_stops_the_repair_and_it_goes_on_later(
    lab: Lab, rows: dict[bytes, bytes], tmp_path: Path
) -> None:
    folder = on_disk(tmp_path, {key: rows[key] for key in rows if key != block_key(4)})
    with pytest.raises(
        OperationalError,
        match="block 4, or a later block needed for its certificate, is damaged or missing",
    ):
        mended(lab, folder, None)
    assert block_key(5) in rows_in(folder)
    assert "run `tallystick ledger repair` again" in str(unfinished(folder))
    peer = Peer(lab)
    done = mended(lab, folder, peer.ask)
    assert peer.asked == [4]  # the first attempt already rebuilt blocks 1 to 3
    assert done.fetched == (4, 5, 6, 7)
    same_ledger(lab, folder, rows)


def test_what_peers_say_counts_only_with_a_certificate(
    lab: Lab, rows: dict[bytes, bytes], tmp_path: Path
) -> None:
    folder = on_disk(tmp_path, {key: rows[key] for key in rows if key != block_key(4)})
    peer = Peer(lab)
    answers = 0

    async def liars_first(height: int) -> Blocks | None:
        nonlocal answers
        answers += 1
        honest = await peer.ask(height)
        assert honest is not None
        assert honest.certificate is not None
        block = honest.blocks[0]
        other = replace(block, result=replace(block.result, state_root=bytes(32)))
        few = replace(honest.certificate, votes=honest.certificate.votes[:2])
        lies: list[Blocks | None] = [
            None,
            replace(honest, blocks=(other,)),
            replace(honest, certificate=few),
            replace(honest, certificate=None),
            replace(honest, blocks=()),
        ]
        return lies[answers - 1] if answers <= len(lies) else honest

    mended(lab, folder, liars_first)
    assert answers == 6
    same_ledger(lab, folder, rows)


def test_a_ledger_that_executes_differently_here_is_not_repaired(
    lab: Lab, rows: dict[bytes, bytes], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    from tallystick.contracts import outcomes, state_machine

    contracts = state_machine._EXECUTED_BY[1]
    kind = next(kind for kind in contracts if kind.__name__ == "Transfer")
    monkeypatch.setitem(contracts, kind, lambda *_: outcomes.NOT_PERMITTED)
    folder = on_disk(tmp_path, rows)
    with pytest.raises(InvariantError, match="differs from the one that a quorum certified"):
        mended(lab, folder, None, rebuild=True)
    assert rows_in(folder) == rows


# -- the node's own consensus records --


def pending_above(lab: Lab, rows: dict[bytes, bytes]) -> tuple[bytes, bytes]:
    """Return the row of a block above the final height, as stored before a vote."""
    ledger = lab.core(0).ledger
    layer = ledger.execute(ledger.link, ledger.time_ms + 5, lab.box(0).node, [])
    return schema.PENDING + layer.link, BLOCK_DATA.encode(layer.data())


def test_promises_come_along_as_they_are(
    lab: Lab, rows: dict[bytes, bytes], tmp_path: Path
) -> None:
    key, block = pending_above(lab, rows)
    raw = lab.pay()
    batch = schema.BATCH + batch_digest([body_id(raw)])
    full = {**rows, key: block, batch: _encode([raw])}
    folder = on_disk(tmp_path, full)
    mended(lab, folder, None, rebuild=True)
    same_ledger(lab, folder, full)


@pytest.mark.parametrize("key", [schema.GUARD, schema.ENGINE])
def test_a_member_whose_promises_are_damaged_is_refused_with_the_way_out(
    lab: Lab, rows: dict[bytes, bytes], tmp_path: Path, key: bytes
) -> None:
    damaged = {**rows, key: rows[key][:-1], block_key(3): b"\xc0"}
    folder = on_disk(tmp_path, damaged)
    with pytest.raises(VoteRecordLost, match="spare id"):
        mended(lab, folder, Peer(lab).ask)
    assert rows_in(folder) == damaged
    assert unfinished(folder) is None


def test_a_damaged_block_above_the_final_height_is_a_damaged_promise(
    lab: Lab, rows: dict[bytes, bytes], tmp_path: Path
) -> None:
    key, block = pending_above(lab, rows)
    folder = on_disk(tmp_path, {**rows, key: with_byte(block, 40)})
    with pytest.raises(VoteRecordLost, match="saved in order to vote on it, is damaged"):
        mended(lab, folder, None, rebuild=True)


def test_a_guard_ahead_of_the_database_is_refused(lab: Lab, rows: dict[bytes, bytes]) -> None:
    record = GUARD_RECORD.decode(rows[schema.GUARD])
    ahead = GUARD_RECORD.encode(replace(record, sequence=record.sequence + 1))
    with pytest.raises(VoteRecordLost, match="guard is ahead of the database"):
        recover_commitments(MemoryStore(rows), "pbft", 7, ahead)
    gone = {key: rows[key] for key in rows if key != schema.GUARD}
    with pytest.raises(VoteRecordLost, match="guard is ahead"):
        recover_commitments(MemoryStore(gone), "pbft", 7, rows[schema.GUARD])
    assert recover_commitments(MemoryStore(rows), "pbft", 7, rows[schema.GUARD]).rows[schema.GUARD]


def test_another_networks_genesis_file_is_named_before_anything_is_mended(
    lab: Lab, rows: dict[bytes, bytes]
) -> None:
    other = replace(lab.genesis, name="another")
    with pytest.raises(OperationalError, match="belongs to a different network"):
        check_network(MemoryStore(rows), other)
    with pytest.raises(OperationalError, match="belongs to a different network"):
        Ledger(other, MemoryStore(rows))
    check_network(MemoryStore(rows), lab.genesis)
    newest = schema.at_height(schema.BLOCK, int.from_bytes(rows[schema.FINAL][:8], "big"))
    # a damaged block is not reported as a mismatch
    check_network(MemoryStore({**rows, newest: rows[newest][:9]}), other)


def test_payments_held_for_others_are_given_up_only_when_asked(
    lab: Lab, rows: dict[bytes, bytes], tmp_path: Path
) -> None:
    batch = schema.BATCH + bytes(32)
    folder = on_disk(tmp_path, {**rows, batch: _encode([b"spoilt"])})
    with pytest.raises(OperationalError, match="--give-up-held"):
        mended(lab, folder, None)
    done = mended(lab, folder, None, give_up_held=True)
    assert len(done.lost_batches) == 1
    same_ledger(lab, folder, rows)


def test_a_flipped_bit_in_the_log_is_no_torn_tail(
    lab: Lab, rows: dict[bytes, bytes], tmp_path: Path
) -> None:
    """LevelDB would open the log and drop everything after the corruption, which the store
    prevents.

    A validator's repair is refused, because the lost records may include its votes. An observer
    starts again from genesis.
    """
    store = LevelStore(tmp_path)
    for key in sorted(rows):
        store.write([{key: rows[key]}])
    store.close()
    [log] = (tmp_path / "ledger").glob("*.log")
    flip(log, log.stat().st_size // 2)
    with pytest.raises(OperationalError, match="files are damaged"):
        LevelStore(tmp_path)
    with pytest.raises(VoteRecordLost, match="cannot open the database"):
        mended(lab, tmp_path, Peer(lab).ask)
    observer = RepairTarget(tmp_path, lab.genesis, member=False)
    done = asyncio.run(repair(observer, Peer(lab).ask, check_vote=lab.keys.verify))
    assert (done.rebuilt, done.height) == (True, 0)  # it resyncs from genesis


def test_a_log_that_ends_early_is_what_a_crash_leaves(
    lab: Lab, rows: dict[bytes, bytes], tmp_path: Path
) -> None:
    store = LevelStore(tmp_path)
    store.write([dict(rows)])
    store.write([{b"m/never": b"acknowledged" * 40}])
    store.close()
    [log] = (tmp_path / "ledger").glob("*.log")
    os.truncate(log, log.stat().st_size - 20)
    assert rows_in(tmp_path) == rows


# -- crashes --


class PowerLost(Exception):
    """A simulated power failure."""


class FailingStore(MemoryStore):
    """A store that simulates a power failure at the n-th write. Earlier writes are durable."""

    def __init__(self, durable: dict[bytes, bytes], writes: int) -> None:
        super().__init__(durable)
        self.writes = writes

    def write(self, batches: object) -> None:
        self.writes -= 1
        if self.writes < 0:
            raise PowerLost
        super().write(batches)  # type: ignore[arg-type]


def test_a_rebuilding_that_loses_power_at_any_write_goes_on_where_it_was(
    lab: Lab, rows: dict[bytes, bytes], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("tallystick.network.wire.bounds.CATCH_UP_BLOCKS_MAX", 1)
    source = MemoryStore(rows)
    for writes in range(9):
        target = FailingStore({}, writes)
        run = LedgerRebuilder(lab.genesis, source, target, None, lab.keys.verify).run(7)
        if writes < 8:
            with pytest.raises(PowerLost):
                asyncio.run(run)
        else:
            asyncio.run(run)
        survived = MemoryStore(target.snapshot())
        again = LedgerRebuilder(lab.genesis, source, survived, None, lab.keys.verify)
        ledger = asyncio.run(again.run(7))
        assert ledger.link == lab.core(0).ledger.link
        derived = {key: rows[key] for key in rows if key not in (schema.ENGINE, schema.GUARD)}
        assert survived.snapshot() == derived


def test_an_exchange_that_loses_power_at_any_step_is_finished_by_the_next_call(
    lab: Lab, rows: dict[bytes, bytes], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    real_rename = Path.rename
    steps = 0
    for stop_at in range(1, 6):
        folder = on_disk(tmp_path / str(stop_at), {**rows, block_key(4): b"\xc0"})
        steps = 0

        def rename(self: Path, target: Path, stop_at: int = stop_at) -> Path:
            nonlocal steps
            steps += 1
            if steps == stop_at:
                raise PowerLost
            return real_rename(self, target)

        def sync(folder: Path, stop_at: int = stop_at) -> None:
            nonlocal steps
            steps += 1
            if steps == stop_at:
                raise PowerLost

        monkeypatch.setattr(Path, "rename", rename)
        monkeypatch.setattr(folder_module, "sync_folder", sync)
        with pytest.raises(PowerLost):
            mended(lab, folder, Peer(lab).ask)
        monkeypatch.setattr(Path, "rename", real_rename)
        assert unfinished(folder) is not None, stop_at
        done = mended(lab, folder, None)
        assert done.rebuilt
        same_ledger(lab, folder, rows)


def test_a_node_does_not_start_in_the_middle_of_a_repair(tmp_path: Path) -> None:
    with DataFolder(tmp_path) as folder:
        half = StagingFolder(folder, "repair")
        half.open().close()
        assert "a repair of the ledger" in str(unfinished(tmp_path))
        half.drop()
    assert unfinished(tmp_path) is None


def test_a_folder_that_a_node_uses_is_not_touched(
    lab: Lab, rows: dict[bytes, bytes], tmp_path: Path
) -> None:
    folder = on_disk(tmp_path, rows)
    store = LevelStore(folder)
    with pytest.raises(OperationalError, match="is in use by process"):
        mended(lab, folder, None, rebuild=True)
    store.close()
