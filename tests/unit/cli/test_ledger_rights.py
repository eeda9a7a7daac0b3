"""Tests that a ledger can be inspected without write access to its directory, and that each error
states its cause.
"""

from collections.abc import Iterator
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from tallystick.cli.ledger.ledger_source import LedgerLocation, lock_data_folder, opened
from tallystick.network.wire.errors import OperationalError
from tallystick.node.core.ledger import schema
from tallystick.node.maintenance.atomic_swap import unfinished
from tallystick.node.maintenance.verify.findings import Depth
from tallystick.node.maintenance.verify.procedure import verify
from tallystick.node.storage.folder_lock import FolderNotWritable
from tallystick.node.storage.leveldb import LevelStore
from tests.unit.node.maintenance.disk import on_disk
from tests.unit.node.maintenance.stage import grown, stored
from tests.unit.node.storage.test_temporary_copy import read_only


@pytest.fixture
def folder() -> Iterator[Path]:
    """Yield a path in a world-readable temporary directory. Pytest's own directories are private to
    one user.
    """
    with TemporaryDirectory() as name:
        Path(name).chmod(0o755)
        yield Path(name) / "data"


def test_a_stopped_nodes_ledger_is_verified_by_somebody_who_may_only_read(folder: Path) -> None:
    lab = grown()
    on_disk(folder, stored(lab))
    with read_only(folder):
        with pytest.raises(FolderNotWritable, match=f"cannot write to {folder}"):
            lock_data_folder(folder)
        with opened(LedgerLocation(folder, lab.genesis, False, ())) as (store, scratch):
            report = verify(
                store, lab.genesis, Depth.EXECUTE, scratch=scratch, check_vote=lab.keys.verify
            )
    assert report.findings == ()
    assert report.height == lab.core(0).ledger.height
    assert not (folder / "scratch").exists()


def test_errors_name_the_folder_and_not_the_copy_that_was_read(folder: Path) -> None:
    lab = grown()
    on_disk(folder, stored(lab))
    (folder / "ledger" / "CURRENT").write_text("MANIFEST-none\n")
    with (
        read_only(folder),
        pytest.raises(OperationalError, match=f"cannot open the database in {folder}"),
        opened(LedgerLocation(folder, lab.genesis, False, ())),
    ):
        pytest.fail("it was opened")


def test_a_folder_that_a_node_uses_is_named_so_whoever_asks(folder: Path) -> None:
    lab = grown()
    store = LevelStore(folder)
    store.write([{schema.FINAL: bytes(40)}])
    place = LedgerLocation(folder, lab.genesis, False, ())
    with pytest.raises(OperationalError, match="the node is running"), opened(place):
        pytest.fail("it was opened")
    with (
        read_only(folder),
        pytest.raises(OperationalError, match="the node is running"),
        opened(place),
    ):
        pytest.fail("it was opened")
    store.close()


def test_a_folder_that_may_not_even_be_read_is_a_sentence(folder: Path) -> None:
    (folder / "repair").mkdir(parents=True)
    with (
        read_only(folder, folders=0),
        pytest.raises(OperationalError, match=f"cannot read {folder}: Permission denied"),
    ):
        unfinished(folder)
