"""Tests for verifying an archive in place, both on its own and together with the ledger that
continues it.
"""

from pathlib import Path

import pytest

from tallystick.network.wire.errors import OperationalError
from tallystick.node.core.ledger.pruning_boundary import first_of
from tallystick.node.maintenance.prune.archive import Archive
from tallystick.node.maintenance.prune.archive_check import ArchiveReport, check_archive
from tallystick.node.maintenance.prune.pruner import prune
from tallystick.node.maintenance.prune.unarchive import contents_of
from tallystick.node.storage.key_encryption_key import KeyInMemory
from tallystick.node.storage.memory_store import MemoryStore
from tests.unit.node.core.lab import Lab
from tests.unit.node.core.test_epoch_change import Epochs, settled
from tests.unit.node.maintenance.join.joiners import Members, joined
from tests.unit.node.maintenance.prune.test_pruner import SHORT
from tests.unit.node.maintenance.stage import grown, stored

pytestmark = pytest.mark.usefixtures("small_archive_files")


@pytest.fixture(scope="module")
def lab() -> Lab:
    lab = grown(SHORT)
    lab.pass_time(560_000)
    return lab


def seen(lab: Lab, archive: Archive, ledger: MemoryStore | None) -> ArchiveReport:
    return check_archive(archive, lab.genesis, ledger, check_vote=lab.keys.verify)


@pytest.mark.parametrize("alone", [False, True])
@pytest.mark.parametrize("keys", [(), (KeyInMemory(b"\x07" * 32, "a test"),)])
def test_a_sound_archive_would_come_back_whole(
    lab: Lab, tmp_path: Path, alone: bool, keys: tuple[KeyInMemory, ...]
) -> None:
    archive, store = Archive(tmp_path, keys), MemoryStore(stored(lab))
    prune(store, lab.genesis, archive)
    before = store.snapshot()
    report = seen(lab, archive, None if alone else store)
    assert (report.first, report.faults, report.files) == (1, (), len(archive.files()))
    assert alone or report.last == first_of(store) - 1
    assert store.snapshot() == before


@pytest.mark.parametrize("alone", [False, True])
def test_every_damaged_file_and_every_gap_is_named(lab: Lab, tmp_path: Path, alone: bool) -> None:
    archive, store = Archive(tmp_path), MemoryStore(stored(lab))
    prune(store, lab.genesis, archive)
    files = archive.files()
    assert len(files) >= 5
    for at in (1, 4):
        files[at].path.write_bytes(files[at].path.read_bytes()[:-1])
    files[3].path.unlink()
    report = seen(lab, archive, None if alone else store)
    named = [fault for fault in report.faults if "blocks-" in fault]
    assert len(named) == 2
    assert all(any(str(files[at].path) in fault for fault in named) for at in (1, 4))
    gaps = [fault for fault in report.faults if "not in any readable file" in fault]
    assert len(gaps) == 2 - (len(files) == 5)
    assert report.first == files[0].first


def test_a_ledger_that_does_not_meet_its_archive_is_told_so(lab: Lab, tmp_path: Path) -> None:
    archive, store = Archive(tmp_path), MemoryStore(stored(lab))
    prune(store, lab.genesis, archive)
    top = archive.files()[0]
    top.path.unlink()
    report = seen(lab, archive, store)
    [gap] = report.faults
    assert str(top.last) in gap
    assert "not in any readable file" in gap
    assert report.first == 0


def test_an_archive_of_later_epochs_needs_its_ledger(tmp_path: Path) -> None:
    lab = Epochs(parameters=SHORT)
    settled(lab, 0, lab.issue())
    settled(lab, 2, lab.activation())
    lab.pass_time(560_000)
    archive, store = Archive(tmp_path), MemoryStore(stored(lab))
    prune(store, lab.genesis, archive)
    with pytest.raises(OperationalError, match="add --config"):
        seen(lab, archive, None)
    report = seen(lab, archive, store)
    assert (report.first, report.faults) == (1, ())


def test_blocks_may_share_a_certificate_that_is_several_files_higher(
    lab: Lab, tmp_path: Path
) -> None:
    archive, (store, _) = Archive(tmp_path), joined(lab, Members(lab))
    prune(store, lab.genesis, archive)
    *_, third, _, lowest = archive.files()
    assert contents_of(lowest, archive.rows(lowest))[1][-1].certificate.height >= third.first
    report = seen(lab, archive, store)
    assert (report.first, report.faults) == (1, ())
    assert seen(lab, archive, None).faults == ()
