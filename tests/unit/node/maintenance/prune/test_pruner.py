"""Tests for archiving and restoring old blocks. Data that is still needed is never lost, and
archives are verified before use.
"""

import re
import resource
from pathlib import Path

import msgspec
import pytest
from msgspec.structs import replace

from tallystick.contracts import reserved_since_ms
from tallystick.network.proofs.verifier import Verifier
from tallystick.network.wire.errors import OperationalError, Refused
from tallystick.network.wire.ids import PaymentId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions.codec import decode
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.ledger.pruning_boundary import HORIZON, first_of, horizon_of
from tallystick.node.core.sync.ledger_reader import LedgerReader
from tallystick.node.maintenance.backup_segments import SEGMENT_BYTES
from tallystick.node.maintenance.prune import pruner, unarchive
from tallystick.node.maintenance.prune.archive import Archive
from tallystick.node.maintenance.prune.pruner import Pruned, prune
from tallystick.node.maintenance.prune.unarchive import restore_blocks
from tallystick.node.maintenance.store_factory import Keys
from tallystick.node.maintenance.verify.findings import Depth
from tallystick.node.maintenance.verify.ledger_diff import StoredLedger, compare
from tallystick.node.storage.key_encryption_key import KeyInMemory
from tallystick.node.storage.memory_store import MemoryStore
from tests.unit.node.core.lab import STEADY, Lab
from tests.unit.node.maintenance.backup.test_backup import made, put, taken
from tests.unit.node.maintenance.join.joiners import Dying, Members, joined, table
from tests.unit.node.maintenance.stage import grown, looked, stored

SHORT = replace(STEADY, max_validity_ms=70_000)
KEY = KeyInMemory(b"\x07" * 32, "a test")
SEALED_OR_NOT = pytest.mark.parametrize("keys", [(), (KEY,)], ids=["clear", "sealed"])


@pytest.fixture(scope="module")
def lab() -> Lab:
    """Return a network with old payments whose ids are reusable, and one recent payment whose id is
    not.
    """
    lab = grown(SHORT)
    lab.pass_time(430_000)
    assert lab.answer(0, lab.pay(valid_until_ms=lab.now_ms + 5_000)).state == "final"
    lab.pass_time(130_000)
    return lab


@pytest.fixture(autouse=True)
def small_files(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pruner, "SEGMENT_BYTES", 2_000)
    monkeypatch.setattr(pruner, "STEP_ROWS", 5)
    monkeypatch.setattr(unarchive, "SEGMENT_BYTES", 500)


def back(lab: Lab, store: MemoryStore, archive: Archive) -> Pruned:
    return restore_blocks(store, lab.genesis, archive, check_vote=lab.keys.verify)


def pruned(lab: Lab, archive: Path, keys: Keys = ()) -> MemoryStore:
    store = MemoryStore(stored(lab))
    done = prune(store, lab.genesis, Archive(archive, keys))
    assert done.files == len(list(archive.iterdir())) > 2
    assert done.first == done.blocks + 1 > 7
    return store


def place_of_the_last(lab: Lab) -> tuple[int, int]:
    """Return the position of the only payment whose id is still reserved."""
    return max(schema.place_in(row, 32)[:2] for row in table(stored(lab), schema.TAKEN).values())


def test_what_is_left_is_a_ledger_and_small(lab: Lab, tmp_path: Path) -> None:
    store = pruned(lab, tmp_path)
    after = store.snapshot()
    report = looked(lab, after, Depth.MERKLE)
    assert report.findings == ()
    assert report.blocks == report.height - first_of(store) + 1
    assert {len(table(after, letter)) for letter in (schema.TAKEN, schema.CONSUMED)} == {1}
    assert not table(after, schema.REJECTED)
    ledger = Ledger(lab.genesis, store)
    assert ledger.state.root == lab.core(0).ledger.state.root
    assert ledger.blocks.history.root() == lab.core(0).ledger.blocks.history.root()


def test_what_is_here_is_proven_and_the_rest_is_said_to_be_elsewhere(
    lab: Lab, tmp_path: Path
) -> None:
    store = pruned(lab, tmp_path)
    reader, whole = LedgerReader(Ledger(lab.genesis, store)), lab.core(0).reader
    last, paid = lab.core(0).ledger.height, place_of_the_last(lab)
    assert reader.receipt(*paid) == whole.receipt(*paid)
    assert reader.consistency(last - 1, last) == whole.consistency(last - 1, last)
    old, lost = decode(whole.receipt(2, 0).transaction), PaymentId(b"\xee" * 32)
    assert reader.locate(old.account, old.id) is None
    for ask in (
        lambda: reader.receipt(2, 0),
        lambda: reader.block(2),
        lambda: reader.links(2, 1),
        lambda: reader.consistency(1, last),
        lambda: reader.check_known(None),
        lambda: reader.check_known(old.valid_until_ms),
        lambda: reader.absence(old.account, lost, bytes(32), old.valid_until_ms),
    ):
        with pytest.raises(Refused) as refused:
            ask()
        assert refused.value.reason is RejectReason.BELOW_SNAPSHOT
    reader.check_known(lab.now_ms)


def test_what_was_settled_is_never_absent_while_its_id_is_taken(lab: Lab, tmp_path: Path) -> None:
    store = MemoryStore(stored(lab))
    assert prune(store, lab.genesis, Archive(tmp_path)).blocks > 7
    ledger = Ledger(lab.genesis, store)
    reader = LedgerReader(ledger)
    paid = decode(lab.core(0).reader.receipt(*place_of_the_last(lab)).transaction)
    digest = Verifier(lab.genesis).digest(paid)
    with pytest.raises(Refused) as refused:
        reader.absence(paid.account, paid.id, digest, paid.valid_until_ms)()
    assert refused.value.reason is RejectReason.ALREADY_ORDERED
    assert ledger.state.ids.taken_by(paid.account + paid.id) == digest


def test_what_anybody_may_still_rest_on_stays(lab: Lab, tmp_path: Path) -> None:
    ledger = lab.core(0).ledger
    since_ms = reserved_since_ms(ledger.time_ms, SHORT)
    times = [lab.core(0).reader.block(height) for height in range(1, ledger.height + 1)]
    old = [view.header.height for view in times if view and view.header.time_ms < since_ms]

    def first_after(rows: dict[bytes, bytes], name: str, keep_ms: int = 0) -> int:
        return prune(
            MemoryStore(rows), lab.genesis, Archive(tmp_path / name), keep_ms=keep_ms
        ).first

    assert first_after(stored(lab), "old") == max(old) + 1 < ledger.height
    kept = lab.core(0).reader.block(9)
    assert kept is not None
    assert first_after(stored(lab), "kept", keep_ms=ledger.time_ms - kept.header.time_ms) == 9
    checkpoint = {schema.CHECKPOINT_NEWEST: (2).to_bytes(8, "big")}
    assert first_after({**stored(lab), **checkpoint}, "checkpoint") == 3
    young = stored(grown(SHORT))
    untouched = MemoryStore(young)
    assert prune(untouched, lab.genesis, Archive(tmp_path / "young")) == Pruned(1, 0, 0)
    assert untouched.snapshot() == young


@SEALED_OR_NOT
def test_they_come_back_byte_for_byte(lab: Lab, tmp_path: Path, keys: Keys) -> None:
    store, archive = pruned(lab, tmp_path, keys), Archive(tmp_path, keys)
    known = bytes(lab.root(1)) in b"".join([path.read_bytes() for path in tmp_path.iterdir()])
    assert known == (not keys)
    before = store.snapshot()
    assert prune(store, lab.genesis, archive).files == 0
    assert store.snapshot() == before
    assert back(lab, store, archive).first == 1
    assert store.snapshot() == stored(lab)
    assert back(lab, store, archive).files == 0
    assert looked(lab, store.snapshot(), Depth.EXECUTE).findings == ()


@SEALED_OR_NOT
def test_a_power_cut_at_any_write_loses_nothing(lab: Lab, tmp_path: Path, keys: Keys) -> None:
    whole = stored(lab)
    writes = 0
    while True:
        archive = Archive(tmp_path / str(writes), keys)
        dying = Dying(whole, writes)
        try:
            prune(dying, lab.genesis, archive)
            break
        except KeyboardInterrupt:
            assert looked(lab, dying.snapshot(), Depth.MERKLE).findings == ()
            store = MemoryStore(dying.snapshot())
            prune(store, lab.genesis, archive)
            dying = Dying(store.snapshot(), writes)
            try:
                back(lab, dying, archive)
            except KeyboardInterrupt:
                assert looked(lab, dying.snapshot(), Depth.MERKLE).findings == ()
            again = MemoryStore(dying.snapshot())
            back(lab, again, archive)
            assert again.snapshot() == whole
        writes += 1
    assert writes > 6


@SEALED_OR_NOT
def test_every_byte_of_an_archive_counts(lab: Lab, tmp_path: Path, keys: Keys) -> None:
    rows = pruned(lab, tmp_path, keys).snapshot()
    path = max(tmp_path.iterdir())
    good = path.read_bytes()

    def refused() -> None:
        store = MemoryStore(rows)
        done = back(lab, store, Archive(tmp_path, keys))
        assert str(path) in done.lacking[0]
        assert store.snapshot() == rows

    for at in range(len(good)):
        put(path, at, bytes([good[at] ^ 1]))
        refused()
        put(path, at, good[at : at + 1])
    for cut in (*range(0, len(good), 97), len(good) - 1):
        path.write_bytes(good[:cut])
        refused()
    path.write_bytes(good + b"\0")
    refused()
    first = min(tmp_path.iterdir())
    swapped = first.read_bytes()
    first.write_bytes(good)
    path.write_bytes(swapped)
    for sentence in back(lab, MemoryStore(rows), Archive(tmp_path, keys)).lacking[:2]:
        assert re.search("do not match the range in its name|renamed", sentence)


def test_a_damaged_block_is_not_archived(lab: Lab, tmp_path: Path) -> None:
    store = MemoryStore(stored(lab))
    record = lab.core(0).ledger.block(2)
    assert record is not None
    damaged = replace(record, bodies=(record.bodies[0][:-1], *record.bodies[1:]))
    store.write([{schema.at_height(schema.BLOCK, 2): msgspec.msgpack.encode(damaged)}])
    with pytest.raises(OperationalError, match="block 2 are damaged"):
        prune(store, lab.genesis, Archive(tmp_path))


@pytest.mark.parametrize("what", ["another key", "rot"])
def test_a_file_that_cannot_be_opened_does_not_stop_pruning_for_ever(
    lab: Lab, tmp_path: Path, what: str
) -> None:
    """Power fails after the archive file is written but before the first deletion. The key then
    changes, or the file is corrupted, before the next start.
    """
    pruned(lab, tmp_path, (KEY,))
    if what == "rot":
        put(min(tmp_path.iterdir()), 90, b"\xff\xff")
    keys = (KEY,) if what == "rot" else (KeyInMemory(b"\x08" * 32, "the new one"),)
    store = MemoryStore(stored(lab))
    assert prune(store, lab.genesis, Archive(tmp_path, keys)).files > 2
    assert back(lab, store, Archive(tmp_path, (KEY, *keys))).first == 1
    assert store.snapshot() == stored(lab)


def test_a_full_disk_keeps_nothing_of_a_file_that_did_not_fit(lab: Lab, tmp_path: Path) -> None:
    """A running node retries every minute, with more blocks and therefore a different file name."""
    store, before = MemoryStore(stored(lab)), stored(lab)
    soft, hard = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (1_000, hard))
    try:
        with pytest.raises(OperationalError, match="cannot write"):
            prune(store, lab.genesis, Archive(tmp_path))
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, (soft, hard))
    assert list(tmp_path.iterdir()) == []
    assert store.snapshot() == before


def test_a_ledger_that_came_anew_from_others_leaves_the_archive_as_it_is(
    lab: Lab, tmp_path: Path
) -> None:
    """Peers may have supplied a different certificate for the same block, such as its child's."""
    pruned(lab, tmp_path)
    before = {path.name: path.read_bytes() for path in tmp_path.iterdir()}
    second, third = lab.core(0).ledger.block(2), lab.core(0).ledger.block(3)
    assert second is not None
    assert third is not None
    row = msgspec.msgpack.encode(replace(second, certificate=third.certificate))
    anew = {**stored(lab), schema.at_height(schema.BLOCK, 2): row}
    store, archive = MemoryStore(anew), Archive(tmp_path)
    prune(store, lab.genesis, archive)
    after = {path.name: path.read_bytes() for path in tmp_path.iterdir()}
    assert after.items() > before.items()
    assert [name[-6:] for name in after.keys() - before.keys()] == ["-2.seg"]
    prune(MemoryStore(anew), lab.genesis, archive)  # repeat, as after a power failure
    assert len(list(tmp_path.iterdir())) == len(after)
    assert back(lab, store, archive).first == 1
    assert looked(lab, store.snapshot(), Depth.EXECUTE).findings == ()


def test_an_archive_comes_back_under_a_ledger_that_others_gave(lab: Lab, tmp_path: Path) -> None:
    """The last archived block has its child's certificate, but the child has a different
    certificate in the re-downloaded ledger.
    """
    first = prune(MemoryStore(stored(lab)), lab.genesis, Archive(tmp_path / "once")).first

    def bearing_its_childs(height: int) -> dict[bytes, bytes]:
        block, child = lab.core(0).ledger.block(height), lab.core(0).ledger.block(height + 1)
        assert block is not None
        assert child is not None
        row = msgspec.msgpack.encode(replace(block, certificate=child.certificate))
        return {schema.at_height(schema.BLOCK, height): row}

    archive = Archive(tmp_path / "archive")
    store = MemoryStore({**stored(lab), **bearing_its_childs(first - 1)})
    assert prune(store, lab.genesis, archive).first == first
    anew = MemoryStore({**store.snapshot(), **bearing_its_childs(first)})
    assert back(lab, anew, archive).first == 1
    assert looked(lab, anew.snapshot(), Depth.EXECUTE).findings == ()


def test_a_file_that_a_longer_one_has_overtaken_keeps_nothing_out(
    lab: Lab, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The archive has two small files. A rebuilt ledger then archives the same blocks in a single
    file.
    """
    monkeypatch.setattr(pruner, "SEGMENT_BYTES", SEGMENT_BYTES)
    archive, small = Archive(tmp_path), MemoryStore(stored(lab))
    for newest in (1, 2):
        small.write([{schema.CHECKPOINT_NEWEST: newest.to_bytes(8, "big")}])
        assert prune(small, lab.genesis, archive).first == newest + 1
    anew = MemoryStore(stored(lab))
    prune(anew, lab.genesis, archive)
    assert [(file.first, file.last > 2) for file in archive.files()] == [(2, False), (1, True), (1, False)]  # fmt: skip
    assert back(lab, anew, archive).first == 1
    assert anew.snapshot() == stored(lab)


def test_blocks_whose_transactions_were_never_here_come_back_as_they_were(
    lab: Lab, tmp_path: Path
) -> None:
    """These block outlines are needed to verify the full blocks below them."""
    store, _ = joined(lab, Members(lab))
    before = store.snapshot()
    done = prune(store, lab.genesis, Archive(tmp_path))
    assert (done.first > 7, done.files) == (True, len(list(tmp_path.iterdir())))
    assert looked(lab, store.snapshot(), Depth.MERKLE).findings == ()
    again = back(lab, store, Archive(tmp_path))
    assert again.first == 1
    assert "stored without transactions" in again.lacking[0]
    for letter in (schema.BLOCK, schema.LINK, schema.TAKEN, schema.REJECTED):
        assert table(store.snapshot(), letter) == table(before, letter)


def test_an_id_that_was_taken_again_stays_taken_when_its_first_block_goes(tmp_path: Path) -> None:
    lab = grown(SHORT)
    first = lab.transfer(valid_until_ms=lab.now_ms + 5_000)
    assert lab.answer(0, lab.sign(first, 0)).state == "final"
    lab.pass_time(430_000)
    again = replace(first, valid_until_ms=lab.now_ms + 5_000)
    place = lab.answer(0, lab.sign(again, 0))
    whole = stored(lab)
    store, archive = MemoryStore(whole), Archive(tmp_path)
    prune(store, lab.genesis, archive)
    located = LedgerReader(Ledger(lab.genesis, store)).locate(first.account, first.id)
    assert located is not None
    assert (located.height, located.index) == (place.height, place.index)
    assert looked(lab, store.snapshot(), Depth.MERKLE).findings == ()
    back(lab, store, archive)
    assert store.snapshot() == whole


def test_its_backup_proves_the_root_like_any_other(lab: Lab, tmp_path: Path) -> None:
    rows = pruned(lab, tmp_path / "archive").snapshot()
    taken(lab, made(lab, tmp_path / "backup", rows))


def test_compared_with_a_whole_one_it_is_the_same_from_its_horizon_on(
    lab: Lab, tmp_path: Path
) -> None:
    store = pruned(lab, tmp_path)
    whole, small = (StoredLedger("a", MemoryStore(stored(lab))), StoredLedger("b", store))
    assert compare(whole, small, lab.genesis).kind == "same"
    assert compare(small, small, lab.genesis).kind == "same"
    horizon = horizon_of(store)
    assert horizon is not None
    moved = HORIZON.encode(replace(horizon, header=replace(horizon.header, proposer=3)))
    strange = StoredLedger("d", MemoryStore({**store.snapshot(), schema.HORIZON: moved}))
    assert compare(whole, strange, lab.genesis).sentence.startswith(
        "the ledgers diverge at or below block"
    )
