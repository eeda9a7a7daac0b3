"""Tests for backup and restore. A backup with any changed byte is rejected. A restored ledger
verifies its state root and cannot double-sign.
"""

import re
import shutil
import threading
from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest
from msgspec.structs import replace

from tallystick.common.atomic_files import sync_folder
from tallystick.contracts.state import Account
from tallystick.network.wire.blocks import link_of
from tallystick.network.wire.errors import OperationalError
from tallystick.network.wire.frames import Channel, pack
from tallystick.network.wire.ids import NodeId
from tallystick.node.core.effects import CheckBodies, SendNow
from tallystick.node.core.events import BodiesChecked, PeerFrame, PeerUp, Tick
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.block_record import BLOCK_RECORD
from tallystick.node.core.ledger.ledger import _encode
from tallystick.node.core.messages import CATCH_UP_MESSAGE, BlocksRequest
from tallystick.node.core.observer_replica import Follower
from tallystick.node.core.replica import Replica
from tallystick.node.core.sync.block_server import serve
from tallystick.node.maintenance import data_folder as folder_module
from tallystick.node.maintenance.atomic_swap import unfinished
from tallystick.node.maintenance.backup.manifest import (
    MANIFEST,
    Manifest,
    encoded,
    read_manifest,
    sealed,
)
from tallystick.node.maintenance.backup.restore import fill, prove, read_file, restore, rows_of
from tallystick.node.maintenance.backup.writer import BackupWriter
from tallystick.node.maintenance.backup_segments import (
    BACKED_UP,
    SEGMENT,
    BackupStreamDecoder,
    framed,
)
from tallystick.node.maintenance.verify.findings import Depth
from tallystick.node.storage.key_encryption_key import KeyEncryption
from tallystick.node.storage.leveldb import LevelStore
from tallystick.node.storage.memory_store import MemoryGuard, MemoryStore
from tests.sim.crypto import Signer
from tests.unit.node.core.lab import Lab
from tests.unit.node.maintenance.disk import on_disk, rows_in
from tests.unit.node.maintenance.stage import grown, stored, with_byte


@pytest.fixture(scope="module")
def lab() -> Lab:
    return grown()


@pytest.fixture(scope="module")
def backup(lab: Lab, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return a backup of validator 0's ledger, in three segments."""
    with pytest.MonkeyPatch.context() as patched:
        patched.setattr("tallystick.node.maintenance.backup.writer.SEGMENT_BYTES", 3_000)
        return made(lab, tmp_path_factory.mktemp("made") / "backup", stored(lab))


@pytest.fixture(scope="module")
def tiny(tmp_path_factory: pytest.TempPathFactory) -> tuple[Lab, Path]:
    """Return a one-validator network with one issuance, and a backup small enough to corrupt every
    byte in turn.
    """
    lab = Lab(members=1)
    lab.answer(0, lab.issue())
    with pytest.MonkeyPatch.context() as patched:
        patched.setattr("tallystick.node.maintenance.backup.writer.SEGMENT_BYTES", 1_200)
        return lab, made(lab, tmp_path_factory.mktemp("tiny") / "backup", stored(lab))


def ledger_rows(rows: dict[bytes, bytes]) -> list[tuple[bytes, bytes]]:
    return sorted(pair for pair in rows.items() if pair[0] in BACKED_UP or pair[0][:1] in BACKED_UP)


def made(
    lab: Lab, folder: Path, rows: dict[bytes, bytes], key: KeyEncryption | None = None
) -> Path:
    writer = BackupWriter(folder, lab.genesis, key=key)
    writer.add(ledger_rows(rows))
    writer.finish()
    return folder


def taken(lab: Lab, backup: Path) -> None:
    """Run all restore checks in memory. Raise `OperationalError` if one fails."""
    manifest, store = read_manifest(backup), MemoryStore()
    fill(store, backup, manifest, lab.genesis)
    prove(store, manifest, lab.genesis, Depth.MERKLE, check_vote=lab.keys.verify)


def put(path: Path, at: int, data: bytes) -> None:
    """Overwrite bytes in place, because rewriting the whole file takes milliseconds."""
    with path.open("r+b") as file:
        file.seek(at)
        file.write(data)


def bytes_hold(backup: Path) -> None:
    """Run only the file checks of `taken`, which are fast enough to repeat for every byte."""
    manifest = read_manifest(backup)
    read_file(backup, manifest.files[0])
    for _ in rows_of(backup, manifest):
        pass


def test_a_backup_holds_the_ledger_and_no_promise(lab: Lab, backup: Path) -> None:
    manifest = read_manifest(backup)
    names = sorted(path.name for path in backup.iterdir())
    assert names == [
        "genesis.json",
        "manifest.json",
        *(f"rows-{number:06}.seg" for number in range(len(names) - 2)),
    ]
    assert len(names) > 4
    ledger = lab.core(0).ledger
    assert (manifest.height, manifest.link) == (7, ledger.link.hex())
    assert manifest.state_root == ledger.state.root.hex()
    keys = [
        key for path in sorted(backup.glob("*.seg")) for key, _ in SEGMENT.decode(path.read_bytes())
    ]
    assert keys == [key for key, _ in ledger_rows(stored(lab))]
    assert not {schema.ENGINE, schema.GUARD} & set(keys)
    taken(lab, backup)


def test_a_single_changed_byte_anywhere_is_refused_with_the_reason(
    tiny: tuple[Lab, Path], tmp_path: Path
) -> None:
    lab, backup = tiny
    copy = tmp_path / "copy"
    shutil.copytree(backup, copy)
    tried = 0
    for path in sorted(copy.iterdir()):
        whole = path.read_bytes()
        for at in range(len(whole)):
            put(path, at, with_byte(whole, at, 1 << at % 8)[at : at + 1])
            with pytest.raises(OperationalError, match=re.escape(path.name)):
                bytes_hold(copy)
            if at % 101 == 0:
                with pytest.raises(OperationalError, match=re.escape(path.name)):
                    taken(lab, copy)
            put(path, at, whole[at : at + 1])
            tried += 1
    assert tried == sum(path.stat().st_size for path in backup.iterdir())
    taken(lab, copy)


def test_a_file_that_is_cut_longer_or_missing_is_refused(
    lab: Lab, backup: Path, tmp_path: Path
) -> None:
    copy = tmp_path / "copy"
    shutil.copytree(backup, copy)
    for path in sorted(copy.iterdir()):
        whole = path.read_bytes()
        for content in [*(whole[:cut] for cut in range(0, len(whole), 13)), whole + b"\x00", b""]:
            path.write_bytes(content)
            with pytest.raises(OperationalError, match=re.escape(path.name)):
                taken(lab, copy)
        path.unlink()
        with pytest.raises(OperationalError, match=re.escape(path.name)):
            taken(lab, copy)
        path.write_bytes(whole)
    taken(lab, copy)


def test_two_swapped_bytes_and_two_swapped_files_are_refused(
    tiny: tuple[Lab, Path], tmp_path: Path
) -> None:
    lab, backup = tiny
    copy = tmp_path / "copy"
    shutil.copytree(backup, copy)
    for path in sorted(copy.iterdir()):
        whole = path.read_bytes()
        for at in range(len(whole) - 1):
            if whole[at] != whole[at + 1]:
                put(path, at, whole[at + 1 : at + 2] + whole[at : at + 1])
                with pytest.raises(OperationalError, match=re.escape(path.name)):
                    bytes_hold(copy)
                put(path, at, whole[at : at + 2])
    one, two = copy / "rows-000000.seg", copy / "rows-000001.seg"
    first, second = one.read_bytes(), two.read_bytes()
    one.write_bytes(second)
    two.write_bytes(first)
    with pytest.raises(OperationalError, match=r"rows-000000\.seg"):
        taken(lab, copy)


# -- an attacker who can write the files can also write the manifest --


def forged(lab: Lab, folder: Path, rows: dict[bytes, bytes], **claims: object) -> Path:
    """Write a backup of uncertified rows with a matching manifest."""
    made(lab, folder, rows)
    manifest = sealed(replace(read_manifest(folder), **claims)) if claims else None
    if manifest is not None:
        (folder / MANIFEST).write_bytes(encoded(manifest))
    return folder


def richer(rows: dict[bytes, bytes]) -> dict[bytes, bytes]:
    """Return `rows` with one minor unit added to the first account that has a balance."""
    for key in sorted(key for key in rows if key.startswith(schema.ACCOUNT)):
        height, seed, value = msgspec.msgpack.decode(rows[key])
        account = Account.decode(value, seed)
        if account.balance("USD"):
            account.set_balance("USD", account.balance("USD") + 1)
            return {**rows, key: _encode((height, seed, account.encode()))}
    raise AssertionError("everybody is poor")


def other_result(rows: dict[bytes, bytes]) -> dict[bytes, bytes]:
    key = schema.at_height(schema.BLOCK, 7)
    record = BLOCK_RECORD.decode(rows[key])
    record = replace(record, result=replace(record.result, state_root=bytes(32)))
    link = link_of(record.header, record.result)
    final = (7).to_bytes(8, "big") + link
    return {
        **rows,
        key: _encode(record),
        schema.at_height(schema.LINK, 7): link,
        schema.FINAL: final,
    }


def test_a_forged_ledger_with_a_fitting_manifest_fails_at_the_certificate(
    lab: Lab, tmp_path: Path
) -> None:
    rows = stored(lab)
    with pytest.raises(OperationalError, match="do not match the certified state root"):
        taken(lab, forged(lab, tmp_path / "richer", richer(rows)))
    with pytest.raises(OperationalError, match="its certificate is for another block"):
        taken(lab, forged(lab, tmp_path / "result", other_result(rows)))
    spent = min(key for key in rows if key.startswith(schema.TAKEN))
    forgotten = {key: rows[key] for key in rows if key != spent}
    with pytest.raises(OperationalError, match="has no index row"):
        taken(lab, forged(lab, tmp_path / "spent", forgotten))
    twice = {**rows, schema.TAKEN + bytes(52): rows[spent]}
    with pytest.raises(OperationalError, match="1 more rows than there are transactions"):
        taken(lab, forged(lab, tmp_path / "twice", twice))


@pytest.mark.parametrize(
    "claims",
    [
        {"height": 6},
        {"state_root": "00" * 32},
        {"link": "00" * 32},
        {"certificate": ""},
        {"certificate": "c0"},
    ],
    ids=lambda claims: str(next(iter(claims))),
)
def test_a_manifest_that_claims_something_else_is_refused(
    lab: Lab, tmp_path: Path, claims: dict[str, object]
) -> None:
    with pytest.raises(OperationalError, match="manifest"):
        taken(lab, forged(lab, tmp_path / "claims", stored(lab), **claims))


def test_a_manifest_cannot_name_files_elsewhere(lab: Lab, tmp_path: Path) -> None:
    folder = made(lab, tmp_path / "backup", stored(lab))
    manifest = read_manifest(folder)
    outside = replace(manifest.files[1], name="../../rows-000000.seg")
    bad = sealed(replace(manifest, files=(manifest.files[0], outside)))
    (folder / MANIFEST).write_bytes(encoded(bad))
    with pytest.raises(OperationalError, match="invalid list of backup files"):
        read_manifest(folder)


def test_a_backup_of_another_network_is_refused(lab: Lab, backup: Path) -> None:
    other = replace(lab.genesis, name="another")
    with pytest.raises(OperationalError, match="a backup of another network"):
        fill(MemoryStore(), backup, read_manifest(backup), other)


def test_promises_are_not_let_in_by_a_backup(lab: Lab, tmp_path: Path) -> None:
    folder = tmp_path / "backup"
    writer = BackupWriter(folder, lab.genesis)
    rows = stored(lab)
    writer.add(sorted(pair for pair in rows.items() if pair[0] != schema.ENGINE))
    writer.finish()
    with pytest.raises(OperationalError, match="not allowed in a backup"):
        taken(lab, folder)


# -- creating a backup --


def test_an_interrupted_backup_is_none_and_its_folder_may_be_used_again(
    lab: Lab, tmp_path: Path
) -> None:
    rows = ledger_rows(stored(lab))
    begun = BackupWriter(tmp_path / "b", lab.genesis)
    begun.add(rows[:3])
    with pytest.raises(OperationalError, match="may have been interrupted"):
        read_manifest(tmp_path / "b")
    taken(lab, made(lab, tmp_path / "b", stored(lab)))
    with pytest.raises(OperationalError, match="already contains a backup"):
        BackupWriter(tmp_path / "b", lab.genesis)
    (tmp_path / "c").mkdir()
    (tmp_path / "c" / "letter.txt").write_text("dear all")
    with pytest.raises(OperationalError, match="is not empty"):
        BackupWriter(tmp_path / "c", lab.genesis)
    assert (tmp_path / "c" / "letter.txt").exists()


def test_a_backup_may_be_written_to_a_mount_point(lab: Lab, tmp_path: Path) -> None:
    recovered = tmp_path / "volume" / "lost+found" / "#12"
    recovered.parent.mkdir(parents=True)
    recovered.touch()
    taken(lab, made(lab, tmp_path / "volume", stored(lab)))
    assert recovered.exists()


def test_rows_that_do_not_end_with_the_last_block_make_no_backup(lab: Lab, tmp_path: Path) -> None:
    writer = BackupWriter(tmp_path / "b", lab.genesis)
    last = schema.at_height(schema.BLOCK, 7)
    writer.add(pair for pair in ledger_rows(stored(lab)) if pair[0] != last)
    with pytest.raises(OperationalError, match="ledger verify` first"):
        writer.finish()
    assert not (tmp_path / "b" / MANIFEST).exists()


def test_a_snapshot_of_a_store_that_is_written_to_is_of_one_instant(
    lab: Lab, tmp_path: Path
) -> None:
    store = LevelStore(on_disk(tmp_path, stored(lab)))
    ledger = dict(ledger_rows(stored(lab)))
    rows: list[tuple[bytes, bytes]] = []
    for number, chunk in enumerate(store.export(BACKED_UP, 500)):
        store.write([{schema.TAKEN + bytes([number]) * 52: b"later" * 9}])
        rows += chunk
    assert rows == sorted(pair for pair in stored(lab).items() if pair[0] in ledger)
    under_way = store.export(BACKED_UP, 500)
    next(under_way)
    store.close()
    with pytest.raises(OperationalError, match="the database is closed"):
        next(under_way)


# -- streaming a backup --


def pieces(lab: Lab) -> bytes:
    rows = ledger_rows(stored(lab))
    return b"".join(framed([rows[:10], rows[10:20], rows[20:]]))


def heard(data: bytes, size: int = 97) -> Iterator[tuple[bytes, bytes]]:
    unframing = BackupStreamDecoder()
    for at in range(0, len(data), size):
        yield from unframing.feed(data[at : at + size])
    unframing.finish()


def test_a_nodes_answer_gives_its_rows_in_pieces_of_any_size(lab: Lab) -> None:
    for size in (1, 7, 4096, 10**6):
        assert list(heard(pieces(lab), size)) == ledger_rows(stored(lab))


def test_an_answer_that_was_cut_or_changed_anywhere_is_no_backup(lab: Lab) -> None:
    whole = pieces(lab)
    for at in range(0, len(whole), 5):
        with pytest.raises(OperationalError):
            list(heard(whole[:at], 4096))
        with pytest.raises(OperationalError):
            list(heard(with_byte(whole, at, 0x40), 4096))
    with pytest.raises(OperationalError, match="extra data after the end marker"):
        list(heard(whole + b"\x00", 10**6))


# -- restoring --


def put_back(lab: Lab, backup: Path, folder: Path, level: Depth = Depth.MERKLE) -> None:
    done = restore(backup, folder, lab.genesis, level, check_vote=lab.keys.verify)
    assert done.report.state_root.hex() == done.manifest.state_root


@pytest.mark.parametrize("level", [Depth.MERKLE, Depth.EXECUTE])
def test_what_is_restored_is_the_ledger(
    lab: Lab, backup: Path, tmp_path: Path, level: Depth
) -> None:
    put_back(lab, backup, tmp_path / "data", level)
    assert sorted(rows_in(tmp_path / "data").items()) == ledger_rows(stored(lab))
    assert unfinished(tmp_path / "data") is None
    with pytest.raises(OperationalError, match="has a ledger"):
        put_back(lab, backup, tmp_path / "data")


def test_a_refused_backup_leaves_nothing_behind(lab: Lab, tmp_path: Path) -> None:
    bad = forged(lab, tmp_path / "bad", richer(stored(lab)))
    with pytest.raises(OperationalError, match="failed verification"):
        put_back(lab, bad, tmp_path / "data")
    assert [path.name for path in (tmp_path / "data").iterdir()] == ["in-use"]


def test_a_restored_member_that_has_signed_refuses_to_start_and_one_that_never_did_starts(
    lab: Lab, backup: Path, tmp_path: Path
) -> None:
    put_back(lab, backup, tmp_path / "data")
    rows, signer = rows_in(tmp_path / "data"), Signer(NodeId(0), lab.keys)

    def begun(guard: MemoryGuard) -> Replica:
        return Replica(lab.genesis, MemoryStore(rows), signer, guard, lab.now_ms, lab.keys.verify)

    with pytest.raises(OperationalError, match=r"guard is ahead of the database.*spare id"):
        begun(MemoryGuard(lab.box(0).guard.read()))
    assert begun(MemoryGuard()).ledger.height == 7


def test_a_restored_observer_runs_on(lab: Lab, backup: Path, tmp_path: Path) -> None:
    later = grown()
    assert later.genesis == lab.genesis
    put_back(lab, backup, tmp_path / "data")
    for _ in range(3):
        later.answer(0, later.pay())
    assert later.core(1).ledger.block(7) is not None
    store = MemoryStore(rows_in(tmp_path / "data"))
    observer = Follower(NodeId(1_000), later.genesis, store, later.now_ms, later.keys.verify)
    assert observer.ledger.height == 7
    now_ms = later.now_ms
    observer.handle(PeerUp(NodeId(1)), now_ms)
    for _ in range(4):
        now_ms += 2_000
        for said in observer.handle(Tick(), now_ms).immediate:
            assert isinstance(said, SendNow)
            frame = answer_to(later, said.frame)
            for check in observer.handle(PeerFrame(NodeId(1), frame), now_ms).immediate:
                assert isinstance(check, CheckBodies)
                verdicts = tuple([later.bodies.check(raw) for raw in check.bodies])
                observer.handle(BodiesChecked(check.token, verdicts), now_ms)
    assert observer.halted is None
    assert observer.ledger.height == 10


def answer_to(lab: Lab, frame: bytes) -> bytes:
    question = CATCH_UP_MESSAGE.decode(frame[1:])
    assert isinstance(question, BlocksRequest)
    return pack(
        Channel.CATCH_UP, CATCH_UP_MESSAGE.encode(serve(lab.core(1).ledger, question.height))
    )


class PowerLost(Exception):
    """A simulated power failure."""


def test_a_restore_that_loses_power_anywhere_is_done_again(
    lab: Lab, backup: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    real_write, real_rename, real_sync = LevelStore.write, Path.rename, sync_folder
    ours = threading.get_ident()  # count only this thread's writes
    for stop_at in range(1, 20):
        folder, steps = tmp_path / str(stop_at), [0]

        def step(steps: list[int] = steps, stop_at: int = stop_at) -> None:
            if threading.get_ident() != ours:
                return
            steps[0] += 1
            if steps[0] == stop_at:
                raise PowerLost

        def write(self: LevelStore, batches: list[dict[bytes, bytes | None]]) -> None:
            step()
            real_write(self, batches)

        def rename(self: Path, target: Path) -> Path:
            step()
            return real_rename(self, target)

        def sync(folder: Path) -> None:
            step()
            real_sync(folder)

        with monkeypatch.context() as patched:
            patched.setattr(LevelStore, "write", write)
            patched.setattr(Path, "rename", rename)
            patched.setattr(folder_module, "sync_folder", sync)
            try:
                put_back(lab, backup, folder)
            except PowerLost:
                crashed = True
            else:
                crashed = False
        if not crashed:
            break
        if unfinished(folder) is not None:
            put_back(lab, backup, folder)
        assert sorted(rows_in(folder).items()) == ledger_rows(stored(lab))
    assert stop_at > 5
    assert not crashed


def test_the_manifest_has_one_spelling(backup: Path) -> None:
    manifest = read_manifest(backup)
    assert isinstance(manifest, Manifest)
    data = encoded(manifest)
    assert data == (backup / MANIFEST).read_bytes()
    (backup.parent / "spelled").mkdir(exist_ok=True)
    for other in (data.replace(b"  ", b" "), data + b" ", data.rstrip(b"\n")):
        (backup.parent / "spelled" / MANIFEST).write_bytes(other)
        with pytest.raises(OperationalError, match="not in canonical form"):
            read_manifest(backup.parent / "spelled")
