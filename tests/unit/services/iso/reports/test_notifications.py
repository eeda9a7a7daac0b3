"""A payment hub is notified of each entry exactly once, even if the gateway crashes while the hub
empties the directory.
"""

import json
import os
import re
import shutil
from collections import Counter
from dataclasses import replace
from datetime import date
from pathlib import Path

import pytest
from lxml import etree

from tallystick.common.errors import OperationalError
from tallystick.network.iso20022.header_writer import RespondingBank
from tallystick.services.database.cursor import LedgerPosition, decode_position
from tallystick.services.database.tables.gaps import Gap
from tallystick.services.database.tables.gateway import NOTIFIED
from tallystick.services.database.time_zones import UTC
from tallystick.services.iso.delivery.atomic_folder import STAGING_DIR, AtomicFolder
from tallystick.services.iso.reports import notifications, settled_lines
from tallystick.services.iso.reports import outbox as notification_outbox
from tallystick.services.iso.reports.account_reports import Reporter
from tallystick.services.iso.reports.legacy_output import take_over_output
from tallystick.services.iso.reports.report_entries import UNAPPLIED_NOTE, NoReportData
from tallystick.services.iso.store import outbox_store
from tests.books.ledgers import ALDER, FakeLedger
from tests.books.populated_books import PopulatedBooks
from tests.books.statement_scenario import build_statement_scenario, list_closed_days
from tests.unit.network.iso20022.message_rules import list_broken_rules
from tests.unit.services.iso.statements import open_notifier, write_notifications

START_POSITION = LedgerPosition(0, 0)
NEVER, ALWAYS = (None, None), (date.min, None)


def fake_ledger() -> FakeLedger:
    return build_statement_scenario().fake_ledger


class SimulatedCrash(Exception):
    """Raised to simulate SIGKILL."""


@pytest.fixture
def reporter(populated_books: PopulatedBooks) -> Reporter:
    return Reporter(populated_books.books, ALDER, RespondingBank("BANKDEFF", None, None, None), UTC)


@pytest.fixture
def all_files(populated_books, reporter, tmp_path) -> dict[str, bytes]:
    """The notifications of the whole ledger, by file name."""
    files = populated_books.run(
        write_notifications(reporter, tmp_path / "all", begin=START_POSITION)
    )
    return {file.name: file.read_bytes() for file in files}


def consume(folder: Path) -> list[str]:
    files = list(folder.glob("booked/*.xml"))
    for file in files:
        file.unlink()
    return [file.name for file in files]


@pytest.mark.parametrize("removed", [None, ".", STAGING_DIR])
@pytest.mark.parametrize("step", ["stage", "publish"])
def test_crash_loses_no_notification_and_repeats_none_in_an_intact_folder(
    populated_books, reporter, all_files, tmp_path, monkeypatch, step, removed
):
    original = getattr(AtomicFolder, step)

    def crash_halfway(folder, files):
        half = list(files)[: len(files) // 2]
        original(folder, {name: files[name] for name in half} if step == "stage" else half)
        raise SimulatedCrash

    monkeypatch.setattr(AtomicFolder, step, crash_halfway)
    with pytest.raises(SimulatedCrash):
        populated_books.run(write_notifications(reporter, tmp_path, begin=START_POSITION))
    monkeypatch.undo()
    names = consume(tmp_path)
    if removed:
        shutil.rmtree(tmp_path / "booked" / removed)
    populated_books.run(write_notifications(reporter, tmp_path, is_new=False, now_ms=60_000))
    names += consume(tmp_path)
    assert set(names) == all_files.keys()
    assert removed or len(names) == len(all_files)
    assert not list((tmp_path / "booked").rglob("*.xml"))


def test_fetched_notifications_equal_the_files_and_wait_for_a_slow_hub(
    populated_books, reporter, all_files, monkeypatch
):
    monkeypatch.setattr(settled_lines, "PAGE_ROWS", 4)
    monkeypatch.setattr(notifications, "ENTRIES_PER_BATCH", 8)
    monkeypatch.setattr(notification_outbox, "UNACKNOWLEDGED_MAX", 3)

    async def fetch_all():
        notifier, outbox = await open_notifier(reporter, None, begin=START_POSITION)
        fetched, pauses, has_more = [], 0, True
        while has_more:
            try:
                has_more = await notifier.step()
                if has_more:
                    continue
            except OperationalError:
                pauses += 1
            contents = await outbox.fetch(None, 500)
            fetched += [(entry.file_name, content) for entry, content in contents.items()]
            await outbox.acknowledge([entry.id for entry in contents])
        return fetched, pauses

    fetched, pauses = populated_books.run(fetch_all())
    assert sorted(fetched) == sorted(all_files.items())
    assert pauses > 1


@pytest.mark.parametrize("was_standby", [False, True])
def test_superseded_instance_adds_no_notification(
    populated_books, reporter, all_files, tmp_path, monkeypatch, was_standby
):
    monkeypatch.setattr(notification_outbox, "UNUSED_S_MAX", 0 if was_standby else 3_600)

    async def resume_after_takeover():
        frozen, _ = await open_notifier(reporter, tmp_path / "frozen", begin=START_POSITION)
        await frozen.start()
        await frozen.start()
        files = await write_notifications(reporter, tmp_path / "successor", is_new=False)
        assert len(files) == len(all_files)
        if was_standby:
            assert not await frozen.step()
        else:
            with pytest.raises(OperationalError, match="another instance"):
                await frozen.step()
        await frozen.run(once=True)

    populated_books.run(resume_after_takeover())
    assert consume(tmp_path / "frozen") == []


def test_block_without_notification_syncs_nothing(populated_books, reporter, tmp_path, monkeypatch):
    notifier, _ = populated_books.run(
        open_notifier(reporter, tmp_path, frozenset(), START_POSITION)
    )
    populated_books.run(notifier.start())
    with monkeypatch.context() as patch:
        patch.setattr(os, "fsync", pytest.fail)
        patch.setattr(type(populated_books.books.database), "write_durably", pytest.fail)
        assert populated_books.run(notifier.step())
    database = populated_books.books.database
    rows = populated_books.run(database.read(lambda db: db.execute(NOTIFIED.select()).all()))
    assert [row.position for row in rows] == [START_POSITION.position]


def test_position_files_of_an_earlier_release_are_taken_over_once(
    populated_books, reporter, all_files, tmp_path
):
    """An instance with an empty folder has started first, at the latest block."""
    names = sorted(all_files, key=notification_outbox.parse_place)
    staged = notification_outbox.parse_place(names[9])
    AtomicFolder(tmp_path / "booked").stage({name: all_files[name] for name in names[9:12]})
    (tmp_path / "booked" / ".notifications").write_text(f"{staged}\n")
    (tmp_path / ".booked-position").write_text("1-0\n")
    assert populated_books.run(write_notifications(reporter, tmp_path / "empty")) == []
    later = [name for name in names if notification_outbox.parse_place(name) > staged]
    for expected in ({names[9], *later}, set()):
        populated_books.run(take_over_output(populated_books.books.database, tmp_path, 1))
        populated_books.run(write_notifications(reporter, tmp_path, is_new=False))
        assert sorted(consume(tmp_path)) == sorted(expected)
    (tmp_path / "booked" / ".notifications").write_text("the last one")
    with pytest.raises(OperationalError, match="does not contain a position such as 48210-17"):
        populated_books.run(take_over_output(populated_books.books.database, tmp_path, 1))


def test_each_bank_entry_gets_one_notification(
    populated_books: PopulatedBooks, reporter: Reporter, tmp_path: Path, shared_vectors: Path
) -> None:
    files = populated_books.run(write_notifications(reporter, tmp_path, begin=START_POSITION))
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
    assert [name for file in files for name in list_broken_rules(file.read_bytes())] == []

    folder = shared_vectors / "iso20022" / "xsd"
    if not folder.is_dir():
        pytest.skip(f"no published schemas at {folder}")
    schema = etree.XMLSchema(etree.parse(folder / "camt.054.001.08.xsd"))
    for file in files:
        assert schema.validate(etree.parse(file)), schema.error_log


def test_only_selected_accounts_are_notified(populated_books, reporter, tmp_path: Path) -> None:
    alice = build_statement_scenario().alice.account
    files = populated_books.run(
        write_notifications(reporter, tmp_path, frozenset({alice}), START_POSITION)
    )
    assert len(files) == sum(
        account == alice for _, account, *_ in build_statement_scenario().bookings
    )


def list_entries_xml(files) -> list[tuple[bytes, bytes]]:
    """Return each entry of the notifications as it is written, with its account and currency."""
    return sorted(
        (re.search(rb"(?s)<Acct>.*?</Acct>", content)[0], entry)
        for content in files.values()
        for entry in re.findall(rb"(?s)<Ntry>.*?</Ntry>", content)
    )


@pytest.fixture
def write_files(populated_books, reporter, tmp_path_factory):
    """Notify the whole ledger in a new folder, as after a restore, and return the files by name."""

    def write(days, reporter=reporter):
        folder = tmp_path_factory.mktemp("booked")
        files = write_notifications(reporter, folder, begin=START_POSITION, days=days)
        return {file.name: file.read_bytes() for file in populated_books.run(files)}

    return write


def test_each_account_and_block_gets_one_grouped_notification(all_files, write_files):
    files = write_files(ALWAYS)
    assert list_entries_xml(files) == list_entries_xml(all_files)
    groups = [
        {(account, entry.partition(b"-")[0]) for account, entry in list_entries_xml({name: data})}
        for name, data in files.items()
    ]
    assert all(len(group) == 1 for group in groups)
    assert len(set().union(*groups)) == len(files) < len(all_files)
    assert all(all_files.get(name, data) == data for name, data in files.items())


def test_grouped_notifications_match_the_schema(write_files, shared_vectors):
    path = shared_vectors / "iso20022" / "xsd" / "camt.054.001.08.xsd"
    if not path.is_file():
        pytest.skip(f"no published schema at {path}")
    schema = etree.XMLSchema(etree.parse(path))
    for content in write_files(ALWAYS).values():
        assert schema.validate(etree.fromstring(content)), schema.error_log


@pytest.mark.parametrize("span", [4, 500])
def test_groups_do_not_depend_on_batches_delivery_or_the_fetching_instance(
    populated_books, reporter, all_files, write_files, monkeypatch, span
):
    monkeypatch.setattr(notifications, "GROUP_SPAN", span)
    days = list_closed_days(UTC)
    period = days[2], days[-3]
    expected = write_files(period)
    assert len(write_files(ALWAYS)) < len(expected) < len(all_files)
    assert list_entries_xml(expected) == list_entries_xml(all_files)
    monkeypatch.setattr(settled_lines, "PAGE_ROWS", 3)
    monkeypatch.setattr(notifications, "ENTRIES_PER_BATCH", 2)
    monkeypatch.setattr(outbox_store, "BOOKINGS_MAX", 5)
    built, build = [], notifications.build_report_file
    monkeypatch.setattr(
        notifications, "build_report_file", lambda *args: built.append(1) or build(*args)
    )

    async def fetch_all():
        notifier, _ = await open_notifier(reporter, None, begin=START_POSITION, days=period)
        await notifier.run(once=True)
        _, outbox = await open_notifier(reporter, None, is_new=False)
        fetched = []
        while contents := await outbox.fetch(None, 500):
            assert sum(content.count(b"<Ntry>") for content in list(contents.values())[:-1]) < 5
            fetched += [(entry.file_name, content) for entry, content in contents.items()]
            await outbox.acknowledge([entry.id for entry in contents])
        return fetched

    assert sorted(populated_books.run(fetch_all())) == sorted(expected.items())
    assert len(built) == len(expected)


def test_instances_with_different_settings_notify_each_entry_once(
    populated_books, reporter, all_files, tmp_path, monkeypatch
):
    monkeypatch.setattr(settled_lines, "PAGE_ROWS", 3)
    monkeypatch.setattr(notifications, "ENTRIES_PER_BATCH", 2)

    async def alternate():
        for number in range(len(all_files)):
            days, count = ALWAYS if number % 2 else NEVER, len(list(tmp_path.glob("booked/*.xml")))
            notifier, _ = await open_notifier(
                reporter, tmp_path, begin=START_POSITION, is_new=not number, days=days
            )
            while len(list(tmp_path.glob("booked/*.xml"))) == count:
                if not await notifier.step():
                    return

    populated_books.run(alternate())
    files = {file.name: file.read_bytes() for file in tmp_path.glob("booked/*.xml")}
    assert list_entries_xml(files) == list_entries_xml(all_files)
    assert len(files) < len(all_files)


def test_withheld_credit_delays_its_whole_group_and_shows_nothing_more(
    reporter, write_files, monkeypatch
):
    class Screening(NoReportData):
        def withheld(self, connection, payments):
            return {
                payment: True
                for payment in payments
                if payment.payer_bank != ALDER and payment.amount_minor % 2
            }

    screened, complete = replace(reporter, known=Screening()), write_files(ALWAYS)
    early = write_files(ALWAYS, screened)
    assert 0 < len(early) < len(complete)
    assert early.items() <= complete.items()
    monkeypatch.setattr(notifications, "DETAILS_WAIT_S", 0)
    late = write_files(ALWAYS, screened)
    assert late.keys() == complete.keys()
    assert any(UNAPPLIED_NOTE.encode() in data for name, data in late.items() if "-n" in name)
    assert list_entries_xml(late) == list_entries_xml(write_files(NEVER, screened))


def test_fetch_loads_current_details_of_the_notified_accounts_only(
    populated_books, reporter, tmp_path
):
    requested = []

    class Holding(NoReportData):
        def withheld(self, connection, payments):
            requested.extend(payments)
            return {payment: False for payment in payments if payment.payer_bank != ALDER}

    holding = replace(reporter, known=Holding())

    async def compare(account):
        accounts, folder = frozenset({account}), tmp_path / account.hex()
        files = await write_notifications(holding, folder, accounts, START_POSITION, days=ALWAYS)
        notifier, _ = await open_notifier(reporter, None, accounts, START_POSITION, days=ALWAYS)
        await notifier.run(once=True)
        _, outbox = await open_notifier(holding, None, is_new=False)
        requested.clear()
        contents = await outbox.fetch(None, 500)
        fetched = {entry.file_name: content for entry, content in contents.items()}
        assert fetched == {file.name: file.read_bytes() for file in files}
        assert all(account in (payment.payer, payment.payee) for payment in requested)
        return b"".join(data for name, data in fetched.items() if "-n" in name)

    accounts = {account for _, account, *_ in build_statement_scenario().bookings}
    groups = b"".join(populated_books.run(compare(account)) for account in accounts)
    assert UNAPPLIED_NOTE.encode() in groups


@pytest.mark.parametrize("change", ["gap", "accepted gap", "fewer entries"])
def test_notification_that_a_rebuild_does_not_reproduce_is_never_lost_silently(
    populated_books, reporter, write_files, monkeypatch, log_output, change
):
    """The books service has rebuilt its tables since the notification entered the outbox."""
    files = write_files(ALWAYS)
    name = next(name for name in sorted(files) if "-n" in name)
    place, id_ = notification_outbox.parse_place(name), f"booked/{name.removesuffix('.xml')}"
    gap = Gap(place.height, place.height, 0, 0, 0, is_accepted=change == "accepted gap")
    rebuild = notifications.Notifier._rebuild_notifications
    build_lines = settled_lines.build_history_lines

    def lacks(row):
        is_in_block = decode_position(row.position).height == place.height
        return is_in_block and ("gap" in change or row.position > place.position)

    def fetch(now_ms):
        _, outbox = populated_books.run(open_notifier(reporter, None, is_new=False, now_ms=now_ms))
        contents = populated_books.run(outbox.fetch(None, 500))
        return {entry.file_name: content for entry, content in contents.items()}

    notifier, _ = populated_books.run(
        open_notifier(reporter, None, begin=START_POSITION, days=ALWAYS)
    )
    populated_books.run(notifier.run(once=True))
    with monkeypatch.context() as patch:
        patch.setattr(
            settled_lines,
            "build_history_lines",
            lambda *args: build_lines(*args[:2], [row for row in args[2] if not lacks(row)]),
        )
        patch.setattr(
            notifications.Notifier,
            "_rebuild_notifications",
            lambda self, snapshot, entries: rebuild(self, replace(snapshot, gaps=[gap]), entries),
        )
        fetched = fetch(1)
    lines = [json.loads(line) for line in log_output.getvalue().splitlines() if id_ in line]
    assert [line["level"] for line in lines] == ["error"]
    if change == "fewer entries":
        assert 0 < fetched[name].count(b"<Ntry>") < files[name].count(b"<Ntry>")
    else:
        assert name not in fetched
    assert fetch(60_000).get(name) == (None if gap.is_accepted else files[name])
