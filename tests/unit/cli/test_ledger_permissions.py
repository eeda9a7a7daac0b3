"""Tests that a ledger can be inspected without write access to its directory, and that each error
states its cause.
"""

from collections.abc import Iterator
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from tallystick.common.errors import OperationalError
from tallystick.node.core.ledger import schema
from tallystick.node.maintenance.atomic_swap import find_unfinished_operation
from tallystick.node.maintenance.ledger_source import (
    LedgerLocation,
    lock_data_folder,
    open_ledger_location,
)
from tallystick.node.maintenance.verify.findings import Depth
from tallystick.node.maintenance.verify.procedure import verify
from tallystick.node.storage.folder_lock import FolderNotWritable
from tallystick.node.storage.leveldb import LevelStore
from tests.unit.node.maintenance.disk import write_database
from tests.unit.node.maintenance.sample_ledgers import build_populated_cluster, read_stored_rows
from tests.unit.node.storage.permissions import read_only


@pytest.fixture
def folder() -> Iterator[Path]:
    """Yield a path in a world-readable temporary directory. Pytest's own directories are private to
    one user.
    """
    with TemporaryDirectory() as name:
        Path(name).chmod(0o755)
        yield Path(name) / "data"


def test_verify_works_with_read_only_access(folder: Path) -> None:
    cluster = build_populated_cluster()
    write_database(folder, read_stored_rows(cluster))
    with read_only(folder):
        with pytest.raises(FolderNotWritable, match=f"cannot write to {folder}"):
            lock_data_folder(folder)
        with open_ledger_location(LedgerLocation(folder, cluster.genesis, False, ())) as (
            store,
            scratch,
        ):
            report = verify(
                store,
                cluster.genesis,
                Depth.EXECUTE,
                scratch=scratch,
                check_vote=cluster.keys.verify,
            )
    assert report.findings == ()
    assert report.height == cluster.get_replica(0).ledger.height
    assert not (folder / "scratch").exists()


def test_errors_name_original_folder_not_copy(folder: Path) -> None:
    cluster = build_populated_cluster()
    write_database(folder, read_stored_rows(cluster))
    (folder / "ledger" / "CURRENT").write_text("MANIFEST-none\n")
    with (
        read_only(folder),
        pytest.raises(OperationalError, match=f"cannot open the database in {folder}"),
        open_ledger_location(LedgerLocation(folder, cluster.genesis, False, ())),
    ):
        pytest.fail("it was opened")


def test_folder_in_use_is_reported_with_or_without_write_access(folder: Path) -> None:
    cluster = build_populated_cluster()
    store = LevelStore(folder)
    store.write([{schema.FINAL: bytes(40)}])
    location = LedgerLocation(folder, cluster.genesis, False, ())
    with (
        pytest.raises(OperationalError, match="the node is running"),
        open_ledger_location(location),
    ):
        pytest.fail("it was opened")
    with (
        read_only(folder),
        pytest.raises(OperationalError, match="the node is running"),
        open_ledger_location(location),
    ):
        pytest.fail("it was opened")
    store.close()


def test_unreadable_folder_gives_clear_error(folder: Path) -> None:
    (folder / "repair").mkdir(parents=True)
    with (
        read_only(folder, folder_mode=0),
        pytest.raises(OperationalError, match=f"cannot read {folder}: Permission denied"),
    ):
        find_unfinished_operation(folder)
