"""A payment hub is notified of each entry exactly once, even if the gateway crashes while the hub
empties the directory.
"""

import asyncio
import shutil
from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path

import pytest
from lxml import etree

from tallystick.network.iso20022.status_writer import Writer
from tallystick.network.wire.errors import OperationalError
from tallystick.services.books.cursor import Place
from tallystick.services.books.time_zones import UTC
from tallystick.services.iso.account_reports import Reporter, ReportFile
from tallystick.services.iso.interbank.atomic_folder import STAGED, AtomicFolder
from tallystick.services.iso.notifications import Notifier
from tallystick.services.iso.outbox import POSITION, FolderOutbox
from tests.books.ledgers import ALDER, Town
from tests.books.lively import lively
from tests.unit.services.books.queries.conftest import Filled

BEGINNING = Place(0, 0)


def town() -> Town:
    return lively().town


class Died(Exception):
    """Raised to simulate SIGKILL."""


class Reader:
    """A consumer that removes files as soon as they appear."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self.taken: Counter[str] = Counter()

    def look(self) -> None:
        for file in self._folder.glob("*.xml"):
            assert file.read_text().endswith("whole")
            self.taken[file.name] += 1
            file.unlink()


def batches() -> list[tuple[list[ReportFile], Place]]:
    """Return three batches: one with several notifications, one with none, and one with a single
    one.
    """

    def file(height: int, index: int) -> ReportFile:
        return ReportFile(f"054-{height}-{index}-abcdef", b"whole")

    return [
        ([file(9, 1), file(9, 2), file(10, 0)], Place(10, 7)),
        ([], Place(12, 0)),
        ([file(13, 0)], Place(13, 0)),
    ]


async def put_all(outbox: FolderOutbox) -> None:
    """Write the batches to the outbox as a notifier would."""
    place = await outbox.position() or BEGINNING
    for files, until in batches():
        if until > place:
            await outbox.put(files, until)


class DyingFolder(AtomicFolder):
    """A directory that crashes before a chosen step, and runs the reader before every step."""

    def __init__(self, path: Path, death: int, reader: Reader) -> None:
        super().__init__(path)
        self._left = death
        self._reader = reader

    def step(self) -> None:
        self._reader.look()
        self._left -= 1
        if self._left < 0:
            raise Died

    def stage(self, files: Mapping[str, bytes]) -> None:
        for name, content in files.items():
            self.step()
            super().stage({name: content})
        self.step()

    def publish(self, names: Sequence[str]) -> None:
        for name in names:
            self.step()
            super().publish([name])
        self.step()


def test_a_death_at_any_step_loses_nothing_and_repeats_nothing(tmp_path: Path) -> None:
    deaths = 0
    expected = {file.name for files, _ in batches() for file in files}
    for first in range(14):
        folder, second = tmp_path / str(first), 5 * first % 7
        reader = Reader(folder)
        for death in (first, second):
            dying = partial(DyingFolder, death=death, reader=reader)
            try:
                asyncio.run(put_all(FolderOutbox(folder, dying)))
            except Died:
                deaths += 1
        asyncio.run(put_all(FolderOutbox(folder)))
        reader.look()
        assert reader.taken == dict.fromkeys(expected, 1), (first, second)
        assert list((folder / STAGED).iterdir()) == []
    assert deaths > 14


@pytest.mark.parametrize("removed", [".", STAGED])
def test_removing_the_folder_during_a_stop_loses_no_notification(
    tmp_path: Path, removed: str
) -> None:
    expected = {file.name for files, _ in batches() for file in files}
    for death in range(14):
        folder = tmp_path / str(death) / "booked"
        reader = Reader(folder)
        asyncio.run(FolderOutbox(folder).put((), Place(8, 0)))
        with suppress(Died):
            dying = partial(DyingFolder, death=death, reader=reader)
            asyncio.run(put_all(FolderOutbox(folder, dying)))
        reader.look()
        shutil.rmtree(folder / removed)
        assert asyncio.run(FolderOutbox(folder).position()) is not None
        asyncio.run(put_all(FolderOutbox(folder)))
        reader.look()
        assert set(reader.taken) == expected, death
    assert reader.taken == dict.fromkeys(expected, 1), "no duplicates after a clean stop"


def test_a_position_from_an_earlier_release_is_copied_at_the_start(tmp_path: Path) -> None:
    folder = tmp_path / "booked"
    (folder / STAGED).mkdir(parents=True)
    (folder / POSITION).write_text("10-7\n")
    assert asyncio.run(FolderOutbox(folder).position()) == Place(10, 7)
    shutil.rmtree(folder)
    assert asyncio.run(FolderOutbox(folder).position()) == Place(10, 7)


def test_what_was_staged_and_never_noted_is_deleted_at_the_start(tmp_path: Path) -> None:
    """The file may name a person who has since been erased."""
    AtomicFolder(tmp_path).stage({"054-13-0-5a10c9.xml": b"Erika Mustermann"})
    asyncio.run(FolderOutbox(tmp_path).position())
    assert list(tmp_path.rglob("*.xml")) == []


def test_a_folder_that_cannot_be_written_is_a_sentence(tmp_path: Path) -> None:
    (tmp_path / "out").write_text("a file")
    with pytest.raises(OperationalError, match=r"out.*: (Not a directory|File exists)"):
        asyncio.run(FolderOutbox(tmp_path / "out").position())
    (tmp_path / POSITION).write_text("the last one")
    with pytest.raises(OperationalError, match="does not contain a position such as 48210-17"):
        asyncio.run(FolderOutbox(tmp_path).position())


def notifier(filled: Filled, folder: Path, begin: Place | None = BEGINNING) -> Notifier:
    reporter = Reporter(filled.books, ALDER, Writer("BANKDEFF", None, None, None), UTC)
    return Notifier(reporter, FolderOutbox(folder), begin=begin)


def test_each_entry_of_the_banks_accounts_has_its_notification(
    filled: Filled, tmp_path: Path, shared_vectors: Path
) -> None:
    filled.run(notifier(filled, tmp_path).run(once=True))
    files = sorted(tmp_path.glob("*.xml"))
    found: Counter[tuple[str, str, int]] = Counter()
    for file in files:
        root = etree.fromstring(file.read_bytes())
        [entry] = root.iter("{*}Ntry")
        minor = int(entry.findtext("{*}Amt").replace(".", ""))
        way = -1 if entry.findtext("{*}CdtDbtInd") == "DBIT" else 1
        owner, asset = root.findtext(".//{*}Acct/{*}Prxy/{*}Id"), root.findtext(".//{*}Acct/{*}Ccy")
        found[owner, asset, way * minor] += 1
    own = {each.account for each in lively().people if each.bank == ALDER}
    booked = [each for each in lively().booked if each[1] in own]
    assert found == Counter((account.hex(), asset, minor) for _, account, asset, minor in booked)
    assert len(files) > 30

    filled.run(notifier(filled, tmp_path).run(once=True))
    assert sorted(tmp_path.glob("*.xml")) == files, "a restart tells nothing again"

    folder = shared_vectors / "iso20022" / "xsd"
    if not folder.is_dir():
        pytest.skip(f"no published schemas at {folder}")
    schema = etree.XMLSchema(etree.parse(folder / "camt.054.001.08.xsd"))
    for file in files:
        assert schema.validate(etree.parse(file)), schema.error_log


def test_a_new_folder_begins_with_what_happens_from_now_on(filled: Filled, tmp_path: Path) -> None:
    filled.run(notifier(filled, tmp_path, begin=None).run(once=True))
    assert list(tmp_path.glob("*.xml")) == []
    assert (tmp_path / POSITION).read_text().startswith(f"{len(town().blocks)}-")


def test_only_the_accounts_that_are_wanted_are_told_of(filled: Filled, tmp_path: Path) -> None:
    alice = lively().alice.account
    wanted = notifier(filled, tmp_path)
    wanted.accounts = frozenset({alice})
    filled.run(wanted.run(once=True))
    count = sum(account == alice for _, account, *_ in lively().booked)
    assert len(list(tmp_path.glob("*.xml"))) == count
