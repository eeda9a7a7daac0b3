"""Tests that repair, join and archive restore never lose a block that is still available in full
somewhere.
"""

import asyncio
import re
import shutil
from collections.abc import Callable
from pathlib import Path

import pytest
from msgspec.structs import replace

from tallystick.network.wire.errors import OperationalError
from tallystick.network.wire.ids import NodeId
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.pruning_boundary import first_of, whole_from
from tallystick.node.core.messages import (
    BelowSnapshot,
    Blocks,
    BlocksRequest,
    CatchUpMessage,
    OutlinesRequest,
)
from tallystick.node.maintenance.atomic_swap import unfinished
from tallystick.node.maintenance.join.procedure import join
from tallystick.node.maintenance.prune.archive import Archive, ArchivedBlocks
from tallystick.node.maintenance.prune.block_completion import fill, fill_from_members
from tallystick.node.maintenance.prune.pruner import Pruned, prune
from tallystick.node.maintenance.prune.unarchive import restore_blocks
from tallystick.node.maintenance.repair.procedure import Repaired, RepairTarget, repair
from tallystick.node.maintenance.repair.safety_state import VoteRecordLost
from tallystick.node.maintenance.verify.findings import Depth
from tallystick.node.storage.memory_store import MemoryStore
from tests.unit.node.core.lab import Lab
from tests.unit.node.maintenance.disk import flip, on_disk, rows_in
from tests.unit.node.maintenance.join.joiners import Dying, Members, joined
from tests.unit.node.maintenance.join.test_joining_pruned import forget
from tests.unit.node.maintenance.prune.test_pruner import SHORT
from tests.unit.node.maintenance.stage import grown, looked, stored

pytestmark = pytest.mark.usefixtures("small_archive_files")


@pytest.fixture(scope="module")
def lab() -> Lab:
    """Return a network in which all but the latest payments' ids are reusable."""
    lab = grown(SHORT)
    lab.pass_time(430_000)
    for _ in range(3):
        assert lab.answer(0, lab.pay(valid_until_ms=lab.now_ms + 5_000)).state == "final"
    return lab


def pruned(lab: Lab, archive: Archive) -> dict[bytes, bytes]:
    """Return validator 0's rows after pruning all eligible blocks."""
    store = MemoryStore(stored(lab))
    assert prune(store, lab.genesis, archive).files > 2
    return store.snapshot()


def mended(
    lab: Lab, folder: Path, archive: Archive | None, sources: Members, snapshot: bool = False
) -> Repaired:
    node = RepairTarget(folder, lab.genesis, True, lab.box(0).guard.read(), archive=archive)
    work = repair(node, None, check_vote=lab.keys.verify, sources=sources, snapshot=snapshot)
    return asyncio.run(work)


def back(lab: Lab, rows: dict[bytes, bytes], archive: Archive) -> tuple[MemoryStore, Pruned]:
    store = MemoryStore(rows)
    return store, restore_blocks(store, lab.genesis, archive, check_vote=lab.keys.verify)


def is_all_there(lab: Lab, rows: dict[bytes, bytes], archive: Archive) -> None:
    """Assert that the ledger and its archive together can be re-executed from genesis."""
    store, done = back(lab, rows, archive)
    assert (done.first, done.lacking) == (1, ())
    assert schema.WHOLE_FROM not in store.snapshot()
    assert looked(lab, store.snapshot(), Depth.EXECUTE).findings == ()


def without(rows: dict[bytes, bytes], *heights: int) -> dict[bytes, bytes]:
    lost = [schema.at_height(schema.BLOCK, height) for height in heights]
    assert all(key in rows for key in lost)
    return {key: value for key, value in rows.items() if key not in lost}


def silent_about(*kinds: type) -> Callable[[CatchUpMessage, CatchUpMessage], CatchUpMessage | None]:
    return lambda question, answer: None if isinstance(question, kinds) else answer


@pytest.mark.parametrize("lost", ["first", "second", "last", "two", "horizon", "account"])
def test_a_repaired_member_that_prunes_still_joins_on_to_its_archive(
    lab: Lab, tmp_path: Path, lost: str
) -> None:
    archive = Archive(tmp_path / "archive")
    rows = pruned(lab, archive)
    first, last = first_of(MemoryStore(rows)), lab.core(0).ledger.height
    account = max(key for key in rows if key[:1] == schema.ACCOUNT)
    damaged = {
        "first": lambda: without(rows, first),
        "second": lambda: without(rows, first + 1),
        "last": lambda: without(rows, last),
        "two": lambda: without(rows, first, last - 1),
        "horizon": lambda: {**rows, schema.HORIZON: b"rot"},
        "account": lambda: {key: rows[key] for key in rows if key != account},
    }[lost]()
    folder = on_disk(tmp_path / "data", damaged)
    done = mended(lab, folder, archive, Members(lab))
    assert (done.rebuilt, done.without, done.only_kept) == (True, (), ())
    assert done.height == last
    again = rows_in(folder)
    if lost != "horizon":
        assert first_of(MemoryStore(again)) == first
    assert schema.WHOLE_FROM not in again
    assert looked(lab, again, Depth.MERKLE).findings == ()
    is_all_there(lab, again, archive)
    store = MemoryStore(again)
    prune(store, lab.genesis, archive)
    is_all_there(lab, store.snapshot(), archive)


def test_a_block_that_nobody_has_whole_is_an_outline_and_the_others_stay(
    lab: Lab, tmp_path: Path
) -> None:
    archive = Archive(tmp_path / "archive")
    rows = pruned(lab, archive)
    last = lab.core(0).ledger.height
    folder = on_disk(tmp_path / "data", without(rows, last - 1))
    quiet = silent_about(BlocksRequest)
    done = mended(lab, folder, archive, Members(lab, _0=quiet, _1=quiet, _2=quiet))
    assert done.without == (last - 1,)
    again = rows_in(folder)
    assert whole_from(MemoryStore(again)) == last
    store, put = back(lab, again, archive)
    assert put.first == 1
    assert [sentence.split(" is ")[0] for sentence in put.lacking] == [f"block {last - 1}"]
    assert looked(lab, store.snapshot(), Depth.MERKLE).findings == ()


def test_with_nobody_to_ask_the_archive_is_executed(lab: Lab, tmp_path: Path) -> None:
    archive = Archive(tmp_path / "archive")
    rows = pruned(lab, archive)
    account = max(key for key in rows if key[:1] == schema.ACCOUNT)
    damaged = {key: rows[key] for key in rows if key != account}

    class Nobody(Members):
        async def members(self) -> list[NodeId]:
            return []

    with pytest.raises(OperationalError, match="no validator can currently supply the rest"):
        mended(lab, on_disk(tmp_path / "without", damaged), None, Nobody(lab))
    folder = on_disk(tmp_path / "data", damaged)
    assert mended(lab, folder, archive, Nobody(lab)).rebuilt
    assert looked(lab, rows_in(folder), Depth.EXECUTE).findings == ()


def test_a_node_that_keeps_everything_keeps_it_when_members_have_let_go(tmp_path: Path) -> None:
    lab = grown(SHORT)
    lab.pass_time(430_000)
    whole = stored(lab)
    for node in range(1, 4):
        forget(lab, node, tmp_path)
    first = lab.core(1).ledger.first
    assert first > 5
    account = max(key for key in whole if key[:1] == schema.ACCOUNT)
    folder = on_disk(tmp_path / "data", {key: whole[key] for key in whole if key != account})
    done = mended(lab, folder, None, Members(lab, (1, 2, 3)), snapshot=True)
    assert (done.without, done.only_kept) == ((), ())
    assert looked(lab, rows_in(folder), Depth.EXECUTE).findings == ()

    hole = on_disk(tmp_path / "hole", without(whole, 4))
    done = mended(lab, hole, None, Members(lab, (1, 2, 3)), snapshot=True)
    assert done.without == ()
    assert done.only_kept == tuple(height for height in range(1, first) if height != 4)
    assert first_of(MemoryStore(rows_in(hole))) == first


def test_who_joins_anew_joins_on_to_its_archive_of_before(lab: Lab, tmp_path: Path) -> None:
    archive = Archive(tmp_path / "archive")
    pruned(lab, archive)
    for name, kept in (("with", archive), ("without", None)):
        folder = tmp_path / name
        folder.mkdir()
        work = join(folder, lab.genesis, Members(lab), check_vote=lab.keys.verify, archive=kept)
        assert asyncio.run(work) is not None
    is_all_there(lab, rows_in(tmp_path / "with"), archive)

    # The other ledger has only outlines. Its archived blocks are restored, and pruning it keeps the
    # chain to older blocks intact.
    store, done = back(lab, rows_in(tmp_path / "without"), archive)
    assert done.first == 1
    last = lab.core(0).ledger.height
    [sentence] = done.lacking
    assert re.match(rf"blocks \d+ to {last} are stored without transactions", sentence)
    assert looked(lab, store.snapshot(), Depth.MERKLE).findings == ()


def test_what_was_put_back_is_never_dropped_without_being_written(lab: Lab, tmp_path: Path) -> None:
    """The ledger starts with outlines, has its old blocks restored, and is then pruned into an
    empty archive.
    """
    archive, new = Archive(tmp_path / "archive"), Archive(tmp_path / "new")
    pruned(lab, archive)
    store, _ = back(lab, joined(lab, Members(lab))[0].snapshot(), archive)
    before = store.snapshot()
    assert prune(store, lab.genesis, new).files > 2
    again, done = back(lab, store.snapshot(), new)
    assert done.first == 1
    assert again.snapshot() == before


def test_every_gap_and_every_file_that_cannot_be_read_is_named(lab: Lab, tmp_path: Path) -> None:
    archive = Archive(tmp_path / "archive")
    rows = pruned(lab, archive)
    files = archive.files()
    assert len(files) >= 4
    missing, rotten, below = files[1], files[2], files[3]
    missing.path.unlink()
    rotten.path.write_bytes(rotten.path.read_bytes()[:-9])
    store, done = back(lab, rows, archive)
    assert done.first == files[0].first == missing.last + 1
    assert looked(lab, store.snapshot(), Depth.MERKLE).findings == ()
    damaged, gap = done.lacking
    assert str(rotten.path) in damaged
    assert f"blocks {below.last + 1} to {missing.last} are not in any readable file" in gap


# -- failures during the operation --


def test_a_flipped_bit_anywhere_in_the_database_costs_no_block(lab: Lab, tmp_path: Path) -> None:
    """The corruption may destroy a validator's consensus records, which is reported. Its old blocks
    then remain in the unmodified directory.
    """
    archive = Archive(tmp_path / "archive")
    rows = pruned(lab, archive)
    whole = on_disk(tmp_path / "whole", rows, block_bytes=512)
    [table] = (whole / "ledger").glob("*.ldb")
    size = table.stat().st_size
    repaired = 0
    for part in range(24):
        folder = tmp_path / f"flipped-{part}"
        shutil.copytree(whole, folder)
        flip(folder / "ledger" / table.name, size * part // 24 + 11)
        try:
            done = mended(lab, folder, archive, Members(lab))
        except VoteRecordLost:
            assert unfinished(folder) is None
            continue
        repaired += done.rebuilt
        assert (done.without, done.only_kept) == ((), ())
        is_all_there(lab, rows_in(folder), archive)
    assert repaired > 12


@pytest.mark.parametrize("liar", range(3))
def test_one_liar_costs_no_whole_block(lab: Lab, tmp_path: Path, liar: int) -> None:
    """The malicious validator claims to have pruned everything and serves wrong transactions for
    certified blocks.
    """
    archive = Archive(tmp_path / "archive")
    rows = pruned(lab, archive)
    last = lab.core(0).ledger.height
    stranger = lab.pay()

    def lying(question: CatchUpMessage, answer: CatchUpMessage) -> CatchUpMessage:
        if isinstance(question, OutlinesRequest) and question.height < last:
            return BelowSnapshot(question.height, last)
        if isinstance(answer, Blocks):
            blocks = [
                replace(each, bodies=(stranger,) * len(each.bodies)) for each in answer.blocks
            ]
            return replace(answer, blocks=tuple(blocks))
        return answer

    folder = on_disk(tmp_path / "data", without(rows, last - 1, last))
    done = mended(lab, folder, archive, Members(lab, **{f"_{liar}": lying}))
    assert done.without == ()
    is_all_there(lab, rows_in(folder), archive)


def test_power_that_fails_at_any_write_of_a_filling_costs_nothing(lab: Lab, tmp_path: Path) -> None:
    archive = Archive(tmp_path / "archive")
    pruned(lab, archive)
    begun = joined(lab, Members(lab))[0].snapshot()

    async def filled(store: MemoryStore) -> None:
        fill(store, ArchivedBlocks(archive).find)
        await fill_from_members(store, Members(lab))

    for writes in range(40):
        dying = Dying(begun, writes)
        try:
            asyncio.run(filled(dying))
            break
        except KeyboardInterrupt:
            assert looked(lab, dying.snapshot(), Depth.MERKLE).findings == ()
        again = MemoryStore(dying.snapshot())
        asyncio.run(filled(again))
        assert looked(lab, again.snapshot(), Depth.EXECUTE).findings == ()
    assert writes > 2


def test_who_joins_begins_above_its_archive_although_others_begin_later(tmp_path: Path) -> None:
    """The node's archive ends early. Two validators have pruned beyond it, and one still has every
    block.
    """
    lab = grown(SHORT)
    lab.pass_time(430_000)
    archive = Archive(tmp_path / "archive")
    early = MemoryStore({**stored(lab), schema.CHECKPOINT_NEWEST: (2).to_bytes(8, "big")})
    assert prune(early, lab.genesis, archive).first == 3
    for node in (1, 2):
        forget(lab, node, tmp_path)
    assert lab.core(1).ledger.first > 5
    (tmp_path / "data").mkdir()
    members = Members(lab, (0, 1, 2))
    work = join(
        tmp_path / "data", lab.genesis, members, check_vote=lab.keys.verify, archive=archive
    )
    assert asyncio.run(work) is not None
    rows = rows_in(tmp_path / "data")
    assert first_of(MemoryStore(rows)) == 3
    is_all_there(lab, rows, archive)


def test_an_archive_that_nobody_joins_on_to_any_more_keeps_nobody_out(tmp_path: Path) -> None:
    lab = grown(SHORT)
    lab.pass_time(430_000)
    archive = Archive(tmp_path / "archive")
    early = MemoryStore({**stored(lab), schema.CHECKPOINT_NEWEST: (2).to_bytes(8, "big")})
    prune(early, lab.genesis, archive)
    for node in range(3):
        forget(lab, node, tmp_path)
    (tmp_path / "data").mkdir()
    members = Members(lab)
    work = join(
        tmp_path / "data", lab.genesis, members, check_vote=lab.keys.verify, archive=archive
    )
    assert asyncio.run(work) is not None
    _, done = back(lab, rows_in(tmp_path / "data"), archive)
    assert [
        f"blocks 3 to {lab.core(0).ledger.first - 1} are not in any readable file" in each
        for each in done.lacking
    ] == [True]


def test_members_that_are_silent_for_a_while_are_asked_again(lab: Lab) -> None:
    """The same applies to a validator that has reached its serving limit."""
    store = joined(lab, Members(lab))[0]
    asked: list[int] = []

    def at_times(question: CatchUpMessage, answer: CatchUpMessage) -> CatchUpMessage | None:
        asked.append(1)
        return None if len(asked) % 6 else answer

    members = Members(lab, _0=at_times, _1=at_times, _2=at_times)
    assert asyncio.run(fill_from_members(store, members))
    assert schema.WHOLE_FROM not in store.snapshot()
    assert looked(lab, store.snapshot(), Depth.EXECUTE).findings == ()


@pytest.mark.parametrize("hole", [None, 4])
def test_whole_blocks_that_the_new_ledger_cannot_hold_are_archived(
    tmp_path: Path, hole: int | None
) -> None:
    """The node was offline until the validators had pruned the blocks that follow its last
    block.
    """
    lab = grown(SHORT)
    rows, guard = stored(lab), lab.box(0).guard.read()  # as if the node had stopped here
    last = int.from_bytes(rows[schema.FINAL][:8], "big")
    for _ in range(3):
        lab.answer(1, lab.pay())
    lab.pass_time(430_000)
    others = (1, 2, 3)
    for node in others:
        forget(lab, node, tmp_path / "others")
    assert lab.core(1).ledger.first > last + 2
    archive = Archive(tmp_path / "archive")
    folder = on_disk(tmp_path / "data", rows if hole is None else without(rows, hole))
    node = RepairTarget(folder, lab.genesis, True, guard, archive=archive)
    members = Members(lab, others)
    done = asyncio.run(
        repair(node, None, check_vote=lab.keys.verify, sources=members, snapshot=True)
    )
    assert done.height == lab.core(1).ledger.height
    assert first_of(MemoryStore(rows_in(folder))) == lab.core(1).ledger.first
    assert done.only_kept == (() if hole is None else (hole + 1,))
    found = {height for height in range(1, last + 2) if [*ArchivedBlocks(archive).find(height)]}
    assert found == set(range(1, last + 1)) - ({hole, hole + 1} if hole else set())
    # Adding another validator's archive files completes the chain.
    for path in (tmp_path / "others" / "1").iterdir():
        shutil.copy(path, archive.folder)
    is_all_there(lab, rows_in(folder), archive)
