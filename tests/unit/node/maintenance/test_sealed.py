"""Tests that verify, repair, backup and restore never write an encrypted ledger to disk in
plaintext.
"""

import asyncio
from pathlib import Path

import pytest

from tallystick.network.wire.errors import OperationalError
from tallystick.node.core.ledger import schema
from tallystick.node.maintenance.backup.restore import restore
from tallystick.node.maintenance.backup_segments import BACKED_UP
from tallystick.node.maintenance.repair.procedure import RepairTarget, repair
from tallystick.node.maintenance.store_factory import open_ledger, scratch_in
from tallystick.node.maintenance.verify.findings import EXIT_SOUND, Depth
from tallystick.node.maintenance.verify.procedure import verify
from tallystick.node.storage.folder_lock import FolderLock
from tallystick.node.storage.key_encryption_key import KeyInMemory
from tallystick.node.storage.keyring import KeyringDamaged
from tallystick.node.storage.store_factory import open_store
from tests.unit.node.core.lab import Lab
from tests.unit.node.maintenance.backup.test_backup import ledger_rows, made
from tests.unit.node.maintenance.disk import flip
from tests.unit.node.maintenance.stage import Peer, grown, stored

KEY = KeyInMemory(b"\x07" * 32, "a test")
OTHER = KeyInMemory(b"\x08" * 32, "another node")


@pytest.fixture(scope="module")
def lab() -> Lab:
    return grown()


def sealed(folder: Path, rows: dict[bytes, bytes]) -> Path:
    store = open_store(folder, [KEY])
    store.write([dict(rows)])
    store.close()
    return folder


def rows_in(folder: Path) -> dict[bytes, bytes]:
    store = open_store(folder, [KEY])
    try:
        return dict(store.scan(b""))
    finally:
        store.close()


def in_clear(folder: Path, secret: bytes) -> list[str]:
    return [
        str(path) for path in folder.rglob("*") if path.is_file() and secret in path.read_bytes()
    ]


def test_it_is_verified_with_a_scratch_that_nobody_can_read(lab: Lab, tmp_path: Path) -> None:
    folder = sealed(tmp_path, stored(lab))
    held = FolderLock(folder)
    store = open_ledger(folder, [KEY], held)
    report = verify(
        store,
        lab.genesis,
        Depth.EXECUTE,
        scratch=lambda: scratch_in(folder / "scratch"),
        check_vote=lab.keys.verify,
    )
    store.close()
    assert report.exit_code == EXIT_SOUND
    assert (folder / "scratch" / "ledger").is_dir()
    assert in_clear(folder, bytes(lab.root(1))) == []
    with pytest.raises(OperationalError, match=r"is encrypted: use --config"):
        open_ledger(folder, (), held)
    held.release()


def test_it_is_repaired_sealed_and_its_keyring_goes_with_it(lab: Lab, tmp_path: Path) -> None:
    rows = {
        key: value for key, value in stored(lab).items() if key[:1] != b"m" or key == schema.FINAL
    }
    folder = sealed(tmp_path, rows)
    open_store(folder, [KEY]).close()  # reopening flushes the log to a table file
    table = max((folder / "ledger").glob("*.ldb"))
    flip(table, table.stat().st_size // 2)
    node = RepairTarget(folder, lab.genesis, member=False, keys=[KEY])
    done = asyncio.run(repair(node, Peer(lab).ask, check_vote=lab.keys.verify))
    assert done.rebuilt
    assert done.findings
    assert done.kept is not None
    assert sorted(path.name for path in done.kept.iterdir()) == [
        "keyring",
        "keyring.copy",
        "ledger",
    ]
    assert rows_in(folder).keys() == rows.keys()
    assert in_clear(folder, bytes(lab.root(1))) == []


def test_its_backup_is_sealed_too_and_restored_under_another_nodes_key(
    lab: Lab, tmp_path: Path
) -> None:
    store = open_store(sealed(tmp_path / "data", stored(lab)), [KEY])
    rows = [row for chunk in store.export(BACKED_UP, 700) for row in chunk]
    store.close()
    assert sorted(rows) == ledger_rows(stored(lab))
    backup, again = made(lab, tmp_path / "backup", dict(rows), OTHER), tmp_path / "again"
    assert in_clear(backup, bytes(lab.root(1))) == []
    with pytest.raises(OperationalError, match=f"rows-000000.seg is encrypted with the key with the id {OTHER.id}"):  # fmt: skip
        restore(backup, again, lab.genesis, keys=[KEY], check_vote=lab.keys.verify)
    restore(backup, again, lab.genesis, keys=[KEY], opens=[OTHER], check_vote=lab.keys.verify)
    assert sorted(rows_in(again).items()) == ledger_rows(stored(lab))
    assert in_clear(again, bytes(lab.root(1))) == []


def test_epochs_come_in_their_order(tmp_path: Path) -> None:
    """The core numbers the epochs in scan order at startup."""
    keys = [schema.at_height(schema.EPOCH, epoch) for epoch in range(1, 40)]
    store = open_store(tmp_path, [KEY])
    store.write([dict.fromkeys(keys, b"members")])
    assert [key for key, _ in store.scan(schema.EPOCH)] == keys
    store.close()


def test_a_member_whose_keyring_is_damaged_hears_one_instruction(lab: Lab, tmp_path: Path) -> None:
    folder = sealed(tmp_path, stored(lab))
    for name in ("keyring", "keyring.copy"):
        flip(folder / name, (folder / name).stat().st_size - 3)
    node = RepairTarget(folder, lab.genesis, True, lab.box(0).guard.read(), keys=[KEY])
    with pytest.raises(KeyringDamaged) as raised:
        asyncio.run(repair(node, Peer(lab).ask, check_vote=lab.keys.verify))
    assert str(raised.value).count("from a backup") == 1
