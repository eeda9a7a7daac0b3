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

from tallystick.network.iso20022.header_writer import RespondingBank
from tallystick.network.wire.errors import OperationalError
from tallystick.services.books.database.cursor import LedgerPosition
from tallystick.services.books.database.time_zones import UTC
from tallystick.services.iso.delivery.atomic_folder import STAGING_DIR, AtomicFolder
from tallystick.services.iso.reports.account_reports import Reporter, ReportFile
from tallystick.services.iso.reports.notifications import Notifier
from tallystick.services.iso.reports.outbox import POSITION_FILE, FolderOutbox
from tests.books.ledgers import ALDER, FakeLedger
from tests.books.statement_scenario import build_statement_scenario
from tests.unit.services.books.queries.conftest import PopulatedBooks

START_POSITION = LedgerPosition(0, 0)


def fake_ledger() -> FakeLedger:
    return build_statement_scenario().fake_ledger


class SimulatedCrash(Exception):
    """Raised to simulate SIGKILL."""


class FolderConsumer:
    """A consumer that removes files as soon as they appear."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self.consumed: Counter[str] = Counter()

    def consume(self) -> None:
        for file in self._folder.glob("*.xml"):
            assert file.read_text().endswith("whole")
            self.consumed[file.name] += 1
            file.unlink()


def make_batches() -> list[tuple[list[ReportFile], LedgerPosition]]:
    """Return three batches: one with several notifications, one with none, and one with a single
    one.
    """

    def make_file(height: int, index: int) -> ReportFile:
        return ReportFile(f"054-{height}-{index}-abcdef", b"whole")

    return [
        ([make_file(9, 1), make_file(9, 2), make_file(10, 0)], LedgerPosition(10, 7)),
        ([], LedgerPosition(12, 0)),
        ([make_file(13, 0)], LedgerPosition(13, 0)),
    ]


async def write_batches(outbox: FolderOutbox) -> None:
    """Write the batches to the outbox as a notifier would."""
    position = await outbox.position() or START_POSITION
    for files, until in make_batches():
        if until > position:
            await outbox.publish(files, until)


class CrashingFolder(AtomicFolder):
    """A directory that crashes before a chosen step, and runs the reader before every step."""

    def __init__(self, path: Path, death: int, reader: FolderConsumer) -> None:
        super().__init__(path)
        self._steps_left = death
        self._reader = reader

    def count_step(self) -> None:
        self._reader.consume()
        self._steps_left -= 1
        if self._steps_left < 0:
            raise SimulatedCrash

    def stage(self, files: Mapping[str, bytes]) -> None:
        for name, content in files.items():
            self.count_step()
            super().stage({name: content})
        self.count_step()

    def publish(self, names: Sequence[str]) -> None:
        for name in names:
            self.count_step()
            super().publish([name])
        self.count_step()


def test_crash_at_any_step_notifies_exactly_once(tmp_path: Path) -> None:
    crashes = 0
    expected = {file.name for files, _ in make_batches() for file in files}
    for first_crash in range(14):
        folder, second_crash = tmp_path / str(first_crash), 5 * first_crash % 7
        reader = FolderConsumer(folder)
        for crash_step in (first_crash, second_crash):
            folder_factory = partial(CrashingFolder, death=crash_step, reader=reader)
            try:
                asyncio.run(write_batches(FolderOutbox(folder, folder_factory)))
            except SimulatedCrash:
                crashes += 1
        asyncio.run(write_batches(FolderOutbox(folder)))
        reader.consume()
        assert reader.consumed == dict.fromkeys(expected, 1), (first_crash, second_crash)
        assert list((folder / STAGING_DIR).iterdir()) == []
    assert crashes > 14


@pytest.mark.parametrize("removed", [".", STAGING_DIR])
def test_removing_folder_while_stopped_loses_no_notification(tmp_path: Path, removed: str) -> None:
    expected = {file.name for files, _ in make_batches() for file in files}
    for crash_step in range(14):
        folder = tmp_path / str(crash_step) / "booked"
        reader = FolderConsumer(folder)
        asyncio.run(FolderOutbox(folder).publish((), LedgerPosition(8, 0)))
        with suppress(SimulatedCrash):
            folder_factory = partial(CrashingFolder, death=crash_step, reader=reader)
            asyncio.run(write_batches(FolderOutbox(folder, folder_factory)))
        reader.consume()
        shutil.rmtree(folder / removed)
        assert asyncio.run(FolderOutbox(folder).position()) is not None
        asyncio.run(write_batches(FolderOutbox(folder)))
        reader.consume()
        assert set(reader.consumed) == expected, crash_step
    assert reader.consumed == dict.fromkeys(expected, 1), "no duplicates after a clean stop"


def test_legacy_position_file_is_migrated_at_startup(tmp_path: Path) -> None:
    folder = tmp_path / "booked"
    (folder / STAGING_DIR).mkdir(parents=True)
    (folder / POSITION_FILE).write_text("10-7\n")
    assert asyncio.run(FolderOutbox(folder).position()) == LedgerPosition(10, 7)
    shutil.rmtree(folder)
    assert asyncio.run(FolderOutbox(folder).position()) == LedgerPosition(10, 7)


def test_uncommitted_staged_file_is_deleted_at_startup(tmp_path: Path) -> None:
    """The file may name a person who has since been erased."""
    AtomicFolder(tmp_path).stage({"054-13-0-5a10c9.xml": b"Erika Mustermann"})
    asyncio.run(FolderOutbox(tmp_path).position())
    assert list(tmp_path.rglob("*.xml")) == []


def test_unusable_folder_gives_clear_error(tmp_path: Path) -> None:
    (tmp_path / "out").write_text("a file")
    with pytest.raises(OperationalError, match=r"out.*: (Not a directory|File exists)"):
        asyncio.run(FolderOutbox(tmp_path / "out").position())
    (tmp_path / POSITION_FILE).write_text("the last one")
    with pytest.raises(OperationalError, match="does not contain a position such as 48210-17"):
        asyncio.run(FolderOutbox(tmp_path).position())


def make_notifier(
    populated: PopulatedBooks, folder: Path, begin: LedgerPosition | None = START_POSITION
) -> Notifier:
    reporter = Reporter(populated.books, ALDER, RespondingBank("BANKDEFF", None, None, None), UTC)
    return Notifier(reporter, FolderOutbox(folder), begin=begin)


def test_each_bank_entry_gets_one_notification(
    populated_books: PopulatedBooks, tmp_path: Path, shared_vectors: Path
) -> None:
    populated_books.run(make_notifier(populated_books, tmp_path).run(once=True))
    files = sorted(tmp_path.glob("*.xml"))
    notified: Counter[tuple[str, str, int]] = Counter()
    for file in files:
        root = etree.fromstring(file.read_bytes())
        [entry] = root.iter("{*}Ntry")
        minor = int(entry.findtext("{*}Amt").replace(".", ""))
        sign = -1 if entry.findtext("{*}CdtDbtInd") == "DBIT" else 1
        owner, asset = root.findtext(".//{*}Acct/{*}Prxy/{*}Id"), root.findtext(".//{*}Acct/{*}Ccy")
        notified[owner, asset, sign * minor] += 1
    bank_accounts = {
        holder.account for holder in build_statement_scenario().people if holder.bank == ALDER
    }
    booked = [
        booking for booking in build_statement_scenario().bookings if booking[1] in bank_accounts
    ]
    assert notified == Counter((account.hex(), asset, minor) for _, account, asset, minor in booked)
    assert len(files) > 30

    populated_books.run(make_notifier(populated_books, tmp_path).run(once=True))
    assert sorted(tmp_path.glob("*.xml")) == files, "a restart tells nothing again"

    folder = shared_vectors / "iso20022" / "xsd"
    if not folder.is_dir():
        pytest.skip(f"no published schemas at {folder}")
    schema = etree.XMLSchema(etree.parse(folder / "camt.054.001.08.xsd"))
    for file in files:
        assert schema.validate(etree.parse(file)), schema.error_log


def test_new_folder_starts_at_current_position(
    populated_books: PopulatedBooks, tmp_path: Path
) -> None:
    populated_books.run(make_notifier(populated_books, tmp_path, begin=None).run(once=True))
    assert list(tmp_path.glob("*.xml")) == []
    assert (tmp_path / POSITION_FILE).read_text().startswith(f"{len(fake_ledger().blocks)}-")


def test_only_selected_accounts_are_notified(
    populated_books: PopulatedBooks, tmp_path: Path
) -> None:
    alice = build_statement_scenario().alice.account
    filtered = make_notifier(populated_books, tmp_path)
    filtered.accounts = frozenset({alice})
    populated_books.run(filtered.run(once=True))
    count = sum(account == alice for _, account, *_ in build_statement_scenario().bookings)
    assert len(list(tmp_path.glob("*.xml"))) == count
