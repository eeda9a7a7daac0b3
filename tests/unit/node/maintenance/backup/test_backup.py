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
from tallystick.common.errors import OperationalError
from tallystick.contracts.state import Account
from tallystick.network.wire.blocks import compute_link
from tallystick.network.wire.frames import Channel, pack
from tallystick.network.wire.ids import NodeId
from tallystick.node.core.effects import CheckBodies, SendNow
from tallystick.node.core.events import BodiesChecked, PeerFrame, PeerUp, Tick
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.block_record import BLOCK_RECORD
from tallystick.node.core.ledger.ledger import _encode
from tallystick.node.core.messages import CATCH_UP_MESSAGE, BlocksRequest
from tallystick.node.core.observer_replica import ObserverReplica
from tallystick.node.core.replica import Replica
from tallystick.node.core.sync.block_server import serve_block_range
from tallystick.node.maintenance import data_folder as folder_module
from tallystick.node.maintenance.atomic_swap import find_unfinished_operation
from tallystick.node.maintenance.backup.manifest import (
    MANIFEST,
    Manifest,
    add_digest,
    encode_manifest,
    read_manifest,
)
from tallystick.node.maintenance.backup.restore import (
    copy_backup_rows,
    read_backup_file,
    read_backup_rows,
    restore_backup,
)
from tallystick.node.maintenance.backup.writer import BackupWriter
from tallystick.node.maintenance.backup_segments import (
    BACKED_UP,
    SEGMENT,
    BackupStreamDecoder,
    encode_backup_stream,
)
from tallystick.node.maintenance.verify.findings import Depth
from tallystick.node.storage.leveldb import LevelStore
from tallystick.node.storage.memory_store import MemoryGuard, MemoryStore
from tests.sim.crypto import Signer, VoteKeys
from tests.unit.node.core.replica_network import ReplicaNetwork
from tests.unit.node.maintenance.backup.backups import (
    overwrite_bytes,
    select_ledger_rows,
    verify_backup,
    write_backup,
)
from tests.unit.node.maintenance.disk import read_rows, write_database
from tests.unit.node.maintenance.sample_ledgers import (
    build_populated_cluster,
    flip_byte,
    read_stored_rows,
)


@pytest.fixture(scope="module")
def replicas() -> ReplicaNetwork:
    return build_populated_cluster()


@pytest.fixture(scope="module")
def backup(replicas: ReplicaNetwork, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return a backup of validator 0's ledger, in three segments."""
    with pytest.MonkeyPatch.context() as patched:
        patched.setattr("tallystick.node.maintenance.backup.writer.SEGMENT_BYTES", 3_000)
        return write_backup(
            replicas, tmp_path_factory.mktemp("made") / "backup", read_stored_rows(replicas)
        )


@pytest.fixture(scope="module")
def tiny_backup(tmp_path_factory: pytest.TempPathFactory) -> tuple[ReplicaNetwork, Path]:
    """Return a one-validator network with one issuance, and a backup small enough to corrupt every
    byte in turn.
    """
    network = ReplicaNetwork(members=1)
    network.submit_one(0, network.issue())
    with pytest.MonkeyPatch.context() as patched:
        patched.setattr("tallystick.node.maintenance.backup.writer.SEGMENT_BYTES", 1_200)
        return network, write_backup(
            network, tmp_path_factory.mktemp("tiny") / "backup", read_stored_rows(network)
        )


def verify_backup_files(backup: Path) -> None:
    """Run only the file checks of `taken`, which are fast enough to repeat for every byte."""
    manifest = read_manifest(backup)
    read_backup_file(backup, manifest.files[0])
    for _ in read_backup_rows(backup, manifest):
        pass


def test_backup_contains_ledger_but_no_consensus_state(
    replicas: ReplicaNetwork, backup: Path
) -> None:
    manifest = read_manifest(backup)
    names = sorted(path.name for path in backup.iterdir())
    assert names == [
        "genesis.json",
        "manifest.json",
        *(f"rows-{number:06}.seg" for number in range(len(names) - 2)),
    ]
    assert len(names) > 4
    ledger = replicas.get_replica(0).ledger
    assert (manifest.height, manifest.link) == (7, ledger.link.hex())
    assert manifest.state_root == ledger.state.root.hex()
    keys = [
        key for path in sorted(backup.glob("*.seg")) for key, _ in SEGMENT.decode(path.read_bytes())
    ]
    assert keys == [key for key, _ in select_ledger_rows(read_stored_rows(replicas))]
    assert not {schema.ENGINE, schema.GUARD} & set(keys)
    verify_backup(replicas, backup)


def test_any_changed_byte_gives_error_that_names_file(
    tiny_backup: tuple[ReplicaNetwork, Path], tmp_path: Path
) -> None:
    replicas, backup = tiny_backup
    backup_copy = tmp_path / "copy"
    shutil.copytree(backup, backup_copy)
    attempts = 0
    for path in sorted(backup_copy.iterdir()):
        original = path.read_bytes()
        for offset in range(len(original)):
            overwrite_bytes(
                path, offset, flip_byte(original, offset, 1 << offset % 8)[offset : offset + 1]
            )
            with pytest.raises(OperationalError, match=re.escape(path.name)):
                verify_backup_files(backup_copy)
            if offset % 101 == 0:
                with pytest.raises(OperationalError, match=re.escape(path.name)):
                    verify_backup(replicas, backup_copy)
            overwrite_bytes(path, offset, original[offset : offset + 1])
            attempts += 1
    assert attempts == sum(path.stat().st_size for path in backup.iterdir())
    verify_backup(replicas, backup_copy)


def test_truncated_extended_or_missing_file_is_refused(
    replicas: ReplicaNetwork, backup: Path, tmp_path: Path
) -> None:
    backup_copy = tmp_path / "copy"
    shutil.copytree(backup, backup_copy)
    for path in sorted(backup_copy.iterdir()):
        original = path.read_bytes()
        for content in [
            *(original[:length] for length in range(0, len(original), 13)),
            original + b"\x00",
            b"",
        ]:
            path.write_bytes(content)
            with pytest.raises(OperationalError, match=re.escape(path.name)):
                verify_backup(replicas, backup_copy)
        path.unlink()
        with pytest.raises(OperationalError, match=re.escape(path.name)):
            verify_backup(replicas, backup_copy)
        path.write_bytes(original)
    verify_backup(replicas, backup_copy)


def test_swapped_bytes_and_files_are_refused(
    tiny_backup: tuple[ReplicaNetwork, Path], tmp_path: Path
) -> None:
    replicas, backup = tiny_backup
    backup_copy = tmp_path / "copy"
    shutil.copytree(backup, backup_copy)
    for path in sorted(backup_copy.iterdir()):
        original = path.read_bytes()
        for offset in range(len(original) - 1):
            if original[offset] != original[offset + 1]:
                overwrite_bytes(
                    path, offset, original[offset + 1 : offset + 2] + original[offset : offset + 1]
                )
                with pytest.raises(OperationalError, match=re.escape(path.name)):
                    verify_backup_files(backup_copy)
                overwrite_bytes(path, offset, original[offset : offset + 2])
    first_path, second_path = backup_copy / "rows-000000.seg", backup_copy / "rows-000001.seg"
    first, second = first_path.read_bytes(), second_path.read_bytes()
    first_path.write_bytes(second)
    second_path.write_bytes(first)
    with pytest.raises(OperationalError, match=r"rows-000000\.seg"):
        verify_backup(replicas, backup_copy)


# -- an attacker who can write the files can also write the manifest --


def write_forged_backup(
    replicas: ReplicaNetwork, folder: Path, rows: dict[bytes, bytes], **claims: object
) -> Path:
    """Write a backup of uncertified rows with a matching manifest."""
    write_backup(replicas, folder, rows)
    manifest = add_digest(replace(read_manifest(folder), **claims)) if claims else None
    if manifest is not None:
        (folder / MANIFEST).write_bytes(encode_manifest(manifest))
    return folder


def inflate_balance(rows: dict[bytes, bytes]) -> dict[bytes, bytes]:
    """Return `rows` with one minor unit added to the first account that has a balance."""
    for key in sorted(key for key in rows if key.startswith(schema.ACCOUNT)):
        height, seed, value = msgspec.msgpack.decode(rows[key])
        account = Account.decode(value, seed)
        if account.balance("USD"):
            account.set_balance("USD", account.balance("USD") + 1)
            return {**rows, key: _encode((height, seed, account.encode()))}
    raise AssertionError("everybody is poor")


def forge_state_root(rows: dict[bytes, bytes]) -> dict[bytes, bytes]:
    key = schema.height_key(schema.BLOCK, 7)
    record = BLOCK_RECORD.decode(rows[key])
    record = replace(record, result=replace(record.result, state_root=bytes(32)))
    link = compute_link(record.header, record.result)
    final_row = (7).to_bytes(8, "big") + link
    return {
        **rows,
        key: _encode(record),
        schema.height_key(schema.LINK, 7): link,
        schema.FINAL: final_row,
    }


def test_forged_ledger_with_matching_manifest_is_refused(
    replicas: ReplicaNetwork, tmp_path: Path
) -> None:
    rows = read_stored_rows(replicas)
    with pytest.raises(OperationalError, match="do not match the certified state root"):
        verify_backup(
            replicas, write_forged_backup(replicas, tmp_path / "richer", inflate_balance(rows))
        )
    with pytest.raises(OperationalError, match="its certificate is for another block"):
        verify_backup(
            replicas, write_forged_backup(replicas, tmp_path / "result", forge_state_root(rows))
        )
    id_row = min(key for key in rows if key.startswith(schema.TAKEN))
    without_id = {key: rows[key] for key in rows if key != id_row}
    with pytest.raises(OperationalError, match="has no index row"):
        verify_backup(replicas, write_forged_backup(replicas, tmp_path / "spent", without_id))
    with_extra_id = {**rows, schema.TAKEN + bytes(52): rows[id_row]}
    with pytest.raises(OperationalError, match="1 more rows than there are transactions"):
        verify_backup(replicas, write_forged_backup(replicas, tmp_path / "twice", with_extra_id))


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
def test_manifest_with_false_claims_is_refused(
    replicas: ReplicaNetwork, tmp_path: Path, claims: dict[str, object]
) -> None:
    with pytest.raises(OperationalError, match="manifest"):
        verify_backup(
            replicas,
            write_forged_backup(
                replicas, tmp_path / "claims", read_stored_rows(replicas), **claims
            ),
        )


def test_manifest_path_traversal_is_refused(replicas: ReplicaNetwork, tmp_path: Path) -> None:
    folder = write_backup(replicas, tmp_path / "backup", read_stored_rows(replicas))
    manifest = read_manifest(folder)
    outside = replace(manifest.files[1], name="../../rows-000000.seg")
    tampered = add_digest(replace(manifest, files=(manifest.files[0], outside)))
    (folder / MANIFEST).write_bytes(encode_manifest(tampered))
    with pytest.raises(OperationalError, match="invalid list of backup files"):
        read_manifest(folder)


def test_backup_of_other_network_is_refused(replicas: ReplicaNetwork, backup: Path) -> None:
    other_genesis = replace(replicas.genesis, name="another")
    with pytest.raises(OperationalError, match="a backup of another network"):
        copy_backup_rows(MemoryStore(), backup, read_manifest(backup), other_genesis)


def test_backup_with_consensus_state_is_refused(replicas: ReplicaNetwork, tmp_path: Path) -> None:
    folder = tmp_path / "backup"
    writer = BackupWriter(folder, replicas.genesis)
    rows = read_stored_rows(replicas)
    writer.add(sorted(pair for pair in rows.items() if pair[0] != schema.ENGINE))
    writer.finish()
    with pytest.raises(OperationalError, match="not allowed in a backup"):
        verify_backup(replicas, folder)


# -- creating a backup --


def test_segment_has_a_limited_number_of_rows(
    replicas: ReplicaNetwork, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("tallystick.node.maintenance.backup.writer.SEGMENT_ROWS_MAX", 3)
    folder = write_backup(replicas, tmp_path / "a", read_stored_rows(replicas))
    assert max(file.rows for file in read_manifest(folder).files) == 3
    verify_backup(replicas, folder)


def test_backup_is_completed_only_if_its_manifest_can_be_read(
    replicas: ReplicaNetwork, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    rows = read_stored_rows(replicas)
    size = (write_backup(replicas, tmp_path / "a", rows) / "manifest.json").stat().st_size
    limit = "tallystick.node.maintenance.backup.manifest.MANIFEST_BYTES_MAX"
    monkeypatch.setattr(limit, size)
    verify_backup(replicas, write_backup(replicas, tmp_path / "b", rows))
    monkeypatch.setattr(limit, size - 1)
    with pytest.raises(OperationalError, match="is larger than"):
        read_manifest(tmp_path / "b")
    with pytest.raises(OperationalError, match="too large for a backup"):
        write_backup(replicas, tmp_path / "c", rows)
    assert not (tmp_path / "c" / "manifest.json").exists()


def test_folder_is_reusable_only_after_interrupted_backup(
    replicas: ReplicaNetwork, tmp_path: Path
) -> None:
    rows = select_ledger_rows(read_stored_rows(replicas))
    writer = BackupWriter(tmp_path / "b", replicas.genesis)
    writer.add(rows[:3])
    with pytest.raises(OperationalError, match="may have been interrupted"):
        read_manifest(tmp_path / "b")
    verify_backup(replicas, write_backup(replicas, tmp_path / "b", read_stored_rows(replicas)))
    with pytest.raises(OperationalError, match="already contains a backup"):
        BackupWriter(tmp_path / "b", replicas.genesis)
    (tmp_path / "c").mkdir()
    (tmp_path / "c" / "letter.txt").write_text("dear all")
    with pytest.raises(OperationalError, match="is not empty"):
        BackupWriter(tmp_path / "c", replicas.genesis)
    assert (tmp_path / "c" / "letter.txt").exists()


def test_backup_can_be_written_to_mount_point(replicas: ReplicaNetwork, tmp_path: Path) -> None:
    recovered = tmp_path / "volume" / "lost+found" / "#12"
    recovered.parent.mkdir(parents=True)
    recovered.touch()
    verify_backup(replicas, write_backup(replicas, tmp_path / "volume", read_stored_rows(replicas)))
    assert recovered.exists()


def test_backup_without_last_block_cannot_finish(replicas: ReplicaNetwork, tmp_path: Path) -> None:
    writer = BackupWriter(tmp_path / "b", replicas.genesis)
    last_block_key = schema.height_key(schema.BLOCK, 7)
    writer.add(
        pair for pair in select_ledger_rows(read_stored_rows(replicas)) if pair[0] != last_block_key
    )
    with pytest.raises(OperationalError, match="ledger verify` first"):
        writer.finish()
    assert not (tmp_path / "b" / MANIFEST).exists()


def test_store_export_is_consistent_during_writes(replicas: ReplicaNetwork, tmp_path: Path) -> None:
    store = LevelStore(write_database(tmp_path, read_stored_rows(replicas)))
    ledger = dict(select_ledger_rows(read_stored_rows(replicas)))
    rows: list[tuple[bytes, bytes]] = []
    for number, chunk in enumerate(store.export(BACKED_UP, 500)):
        store.write([{schema.TAKEN + bytes([number]) * 52: b"later" * 9}])
        rows += chunk
    assert rows == sorted(pair for pair in read_stored_rows(replicas).items() if pair[0] in ledger)
    open_export = store.export(BACKED_UP, 500)
    next(open_export)
    store.close()
    with pytest.raises(OperationalError, match="the database is closed"):
        next(open_export)


# -- streaming a backup --


def pieces(replicas: ReplicaNetwork) -> bytes:
    rows = select_ledger_rows(read_stored_rows(replicas))
    return b"".join(encode_backup_stream([rows[:10], rows[10:20], rows[20:]]))


def decode_backup_stream(data: bytes, size: int = 97) -> Iterator[tuple[bytes, bytes]]:
    decoder = BackupStreamDecoder()
    for offset in range(0, len(data), size):
        yield from decoder.feed(data[offset : offset + size])
    decoder.finish()


def test_stream_decodes_with_any_chunk_size(replicas: ReplicaNetwork) -> None:
    for size in (1, 7, 4096, 10**6):
        assert list(decode_backup_stream(pieces(replicas), size)) == select_ledger_rows(
            read_stored_rows(replicas)
        )


def test_truncated_or_corrupt_stream_is_refused(replicas: ReplicaNetwork) -> None:
    stream = pieces(replicas)
    for offset in range(0, len(stream), 5):
        with pytest.raises(OperationalError):
            list(decode_backup_stream(stream[:offset], 4096))
        with pytest.raises(OperationalError):
            list(decode_backup_stream(flip_byte(stream, offset, 0x40), 4096))
    with pytest.raises(OperationalError, match="extra data after the end marker"):
        list(decode_backup_stream(stream + b"\x00", 10**6))


# -- restoring --


def put_back(
    replicas: ReplicaNetwork, backup: Path, folder: Path, level: Depth = Depth.MERKLE
) -> None:
    result = restore_backup(
        backup, folder, replicas.genesis, level, check_vote=replicas.keys.verify
    )
    assert result.report.state_root.hex() == result.manifest.state_root


@pytest.mark.parametrize("level", [Depth.MERKLE, Depth.EXECUTE])
def test_restored_rows_match_ledger(
    replicas: ReplicaNetwork, backup: Path, tmp_path: Path, level: Depth
) -> None:
    put_back(replicas, backup, tmp_path / "data", level)
    assert sorted(read_rows(tmp_path / "data").items()) == select_ledger_rows(
        read_stored_rows(replicas)
    )
    assert find_unfinished_operation(tmp_path / "data") is None
    with pytest.raises(OperationalError, match="has a ledger"):
        put_back(replicas, backup, tmp_path / "data")


def test_refused_restore_leaves_no_data(replicas: ReplicaNetwork, tmp_path: Path) -> None:
    forged_backup = write_forged_backup(
        replicas, tmp_path / "bad", inflate_balance(read_stored_rows(replicas))
    )
    with pytest.raises(OperationalError, match="failed verification"):
        put_back(replicas, forged_backup, tmp_path / "data")
    assert [path.name for path in (tmp_path / "data").iterdir()] == ["in-use"]


def test_restored_validator_starts_only_if_it_never_signed(
    replicas: ReplicaNetwork, backup: Path, tmp_path: Path
) -> None:
    put_back(replicas, backup, tmp_path / "data")
    rows = read_rows(tmp_path / "data")

    def start_replica(guard: MemoryGuard, node: int = 0) -> Replica:
        signer = Signer(NodeId(node), VoteKeys(node + 1, real=False))
        return Replica(
            replicas.genesis,
            MemoryStore(rows),
            signer,
            guard,
            replicas.now_ms,
            replicas.keys.verify,
        )

    with pytest.raises(OperationalError, match=r"guard is ahead of the database.*spare id"):
        start_replica(MemoryGuard(replicas.get_node(0).guard.read()))
    with pytest.raises(OperationalError, match="guard is blank, but this validator voted"):
        start_replica(MemoryGuard())
    assert start_replica(MemoryGuard(), node=7).ledger.height == 7


def test_restored_observer_catches_up(
    replicas: ReplicaNetwork, backup: Path, tmp_path: Path
) -> None:
    network = build_populated_cluster()
    assert network.genesis == replicas.genesis
    put_back(replicas, backup, tmp_path / "data")
    for _ in range(3):
        network.submit_one(0, network.pay())
    assert network.get_replica(1).ledger.block(7) is not None
    store = MemoryStore(read_rows(tmp_path / "data"))
    observer = ObserverReplica(
        NodeId(1_000), network.genesis, store, network.now_ms, network.keys.verify
    )
    assert observer.ledger.height == 7
    now_ms = network.now_ms
    observer.handle(PeerUp(NodeId(1)), now_ms)
    for _ in range(4):
        now_ms += 2_000
        for outgoing in observer.handle(Tick(), now_ms).immediate:
            assert isinstance(outgoing, SendNow)
            frame = serve_blocks_request(network, outgoing.frame)
            for check in observer.handle(PeerFrame(NodeId(1), frame), now_ms).immediate:
                assert isinstance(check, CheckBodies)
                verdicts = tuple([network.bodies.check(raw) for raw in check.bodies])
                observer.handle(BodiesChecked(check.token, verdicts), now_ms)
    assert observer.halted is None
    assert observer.ledger.height == 10


def serve_blocks_request(replicas: ReplicaNetwork, frame: bytes) -> bytes:
    request = CATCH_UP_MESSAGE.decode(frame[1:])
    assert isinstance(request, BlocksRequest)
    return pack(
        Channel.CATCH_UP,
        CATCH_UP_MESSAGE.encode(serve_block_range(replicas.get_replica(1).ledger, request.height)),
    )


class PowerLost(Exception):
    """A simulated power failure."""


def test_restore_can_be_retried_after_power_loss(
    replicas: ReplicaNetwork, backup: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    real_write, real_rename, real_sync = LevelStore.write, Path.rename, sync_folder
    thread_id = threading.get_ident()  # count only this thread's writes
    for stop_at in range(1, 20):
        folder, steps = tmp_path / str(stop_at), [0]

        def count_step(steps: list[int] = steps, stop_at: int = stop_at) -> None:
            if threading.get_ident() != thread_id:
                return
            steps[0] += 1
            if steps[0] == stop_at:
                raise PowerLost

        def write(self: LevelStore, batches: list[dict[bytes, bytes | None]]) -> None:
            count_step()
            real_write(self, batches)

        def rename(self: Path, target: Path) -> Path:
            count_step()
            return real_rename(self, target)

        def sync(folder: Path) -> None:
            count_step()
            real_sync(folder)

        with monkeypatch.context() as patched:
            patched.setattr(LevelStore, "write", write)
            patched.setattr(Path, "rename", rename)
            patched.setattr(folder_module, "sync_folder", sync)
            try:
                put_back(replicas, backup, folder)
            except PowerLost:
                crashed = True
            else:
                crashed = False
        if not crashed:
            break
        if find_unfinished_operation(folder) is not None:
            put_back(replicas, backup, folder)
        assert sorted(read_rows(folder).items()) == select_ledger_rows(read_stored_rows(replicas))
    assert stop_at > 5
    assert not crashed


def test_non_canonical_manifest_is_refused(backup: Path) -> None:
    manifest = read_manifest(backup)
    assert isinstance(manifest, Manifest)
    data = encode_manifest(manifest)
    assert data == (backup / MANIFEST).read_bytes()
    (backup.parent / "spelled").mkdir(exist_ok=True)
    for variant in (data.replace(b"  ", b" "), data + b" ", data.rstrip(b"\n")):
        (backup.parent / "spelled" / MANIFEST).write_bytes(variant)
        with pytest.raises(OperationalError, match="not in canonical form"):
            read_manifest(backup.parent / "spelled")
