"""Tests that a ledger in a read-only directory can be read without modifying it, and that failures
produce an error message instead of a traceback.
"""

import os
import stat
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from tallystick.network.wire.errors import OperationalError
from tallystick.node.core.ledger import schema
from tallystick.node.storage import page_files, resident_table
from tallystick.node.storage.folder_lock import FolderInUse, FolderLock
from tallystick.node.storage.leveldb import LevelStore
from tallystick.node.storage.page_files import ROW_BYTES_MIN
from tallystick.node.storage.resident_table import PAGE
from tallystick.node.storage.store_factory import open_store
from tallystick.node.storage.temporary_copy import readable_copy
from tests.unit.node.storage.sealed_folder import OLD, opened

ROWS: dict[bytes, bytes | None] = {b"t%04d" % number: b"%d" % number * 40 for number in range(500)}
NOBODY = 65534


@pytest.fixture
def place() -> Iterator[Path]:
    """Yield a world-readable temporary directory. Pytest's own directories are private to one
    user.
    """
    with TemporaryDirectory() as name:
        Path(name).chmod(0o755)
        yield Path(name)


@contextmanager
def read_only(folder: Path, files: int = 0o444, folders: int = 0o555) -> Iterator[None]:
    """Run the block with read-only access to `folder`. Root ignores permissions, so it switches to
    the user `nobody`.
    """
    paths = [folder, *folder.rglob("*")]
    before = {path: stat.S_IMODE(path.stat().st_mode) for path in paths}
    for path in reversed(paths):
        path.chmod(folders if path.is_dir() else files)
    user = os.geteuid()
    if user == 0:
        os.seteuid(NOBODY)
    try:
        yield
    finally:
        os.seteuid(user)
        for path, mode in before.items():
            path.chmod(mode)


def contents(folder: Path) -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in folder.rglob("*") if path.is_file()}


def test_a_ledger_is_read_without_any_right_to_write_its_folder(
    place: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(resident_table, "PAGE_COST_BYTES_MIN", 1)  # make every write flush pages
    monkeypatch.setattr(page_files, "ROW_BYTES_MIN", 40)
    rows = ROWS | {schema.ACCOUNT + bytes([n]) + bytes(19): b"%d" % n for n in range(9)}
    for folder, keys in ((place / "sealed", [OLD]), (place / "plain", [])):
        store = open_store(folder, keys)
        store.write([rows])
        store.write([rows])
        store.close()
        before = contents(folder)
        with read_only(folder):
            with pytest.raises(OperationalError, match=r"cannot write to .*: Permission denied"):
                open_store(folder, keys)
            with readable_copy(folder) as copy:
                store = open_store(copy, keys)
                assert dict(store.scan(b"")) == rows
                store.close()
            assert not copy.exists()
        assert contents(folder) == before


def test_a_page_of_the_accounts_is_not_written_through_the_copy(place: Path) -> None:
    """Page files are stored alongside the LevelDB tables, and are the only files that are ever
    rewritten.
    """
    store = LevelStore(place)
    for row in (b"1", b"2", b"3"):
        store.write([{PAGE + b"a": row * ROW_BYTES_MIN}])
    store.close()
    before = contents(place)
    with readable_copy(place) as copy:
        store = LevelStore(copy)
        with pytest.raises(OperationalError, match="cannot write"):
            store.write([{PAGE + b"a": b"4" * ROW_BYTES_MIN}])
        store.close()
    assert contents(place) == before


def test_the_folder_of_a_running_node_is_not_read(place: Path) -> None:
    store = LevelStore(place / "data")
    with pytest.raises(FolderInUse), readable_copy(place / "data"):
        pass
    store.close()
    with readable_copy(place / "data"), readable_copy(place / "data"), pytest.raises(FolderInUse):
        LevelStore(place / "data")
    FolderLock(place / "data").release()


def test_a_folder_that_may_not_be_read_is_a_sentence(place: Path) -> None:
    store = opened(place / "data")
    store.write([ROWS])
    store.close()
    with read_only(place / "data", files=0, folders=0):
        with pytest.raises(OperationalError, match=r"cannot read .*data.*: Permission denied"):
            open_store(place / "data", [OLD])
        refused = pytest.raises(OperationalError, match=r"cannot read .*data.*: Permission denied")
        with refused, readable_copy(place / "data"):
            pass
