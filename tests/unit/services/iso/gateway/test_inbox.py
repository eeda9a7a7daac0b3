"""The gateway never deletes or answers bytes that it has not read, and answers a file once."""

import errno
import os
import shutil
import sys
from pathlib import Path

import pytest

from tallystick.services.books.database import open_database
from tallystick.services.iso import inbox, open_files
from tallystick.services.iso.inbox import Inbox
from tallystick.services.iso.open_files import Writer, writer_of
from tests.unit.services.iso.gateway.stage import hub, payment, uetrs

FIRST, SECOND = uetrs(2)
BOTH_PAID = {FIRST: "ACSC", SECOND: "ACSC"}
linux_only = pytest.mark.skipif(sys.platform != "linux", reason="file leases exist only on Linux")


@pytest.fixture
async def bank(tmp_path):
    database = open_database(f"sqlite:///{tmp_path / 'books.sqlite'}")
    async with hub(tmp_path, database) as made:
        made.file = tmp_path / "in" / "day.xml"
        restart_inbox(made)
        yield made
    await database.close()


@pytest.fixture
def undetectable(monkeypatch):
    """As on a network file system, or when another user owns the files."""
    monkeypatch.setattr(inbox, "writer_of", lambda _: Writer.UNKNOWN)


def restart_inbox(bank):
    bank.inbox = Inbox(
        bank.file.parent, bank.intake, bank.answers, lambda: None, lambda: bank.now_ms / 1000
    )


async def after(bank, seconds=0):
    await bank.look()
    bank.now_ms += int(seconds * 1000)
    await bank.look()
    await bank.work()


def left(bank):
    return list(bank.file.parent.iterdir())


def rejections(bank):
    return [text for each in bank.out.glob("*.xml") if "admi.002" in (text := each.read_text())]


@linux_only
@pytest.mark.parametrize("cut", [0, 200, len(payment(FIRST))])
async def test_an_open_upload_is_not_read_wherever_it_pauses(bank, cut):
    text = payment(FIRST) + payment(SECOND)
    with bank.file.open("w") as upload:
        print(text[:cut], end="", file=upload, flush=True)
        await after(bank, inbox.WRITER_WAIT_S - 1)
        assert not list(bank.out.glob("*.xml"))
        upload.write(text[cut:])
    await after(bank)
    assert (bank.statuses(), left(bank)) == (BOTH_PAID, [])


@linux_only
async def test_a_file_that_stays_open_is_paid_but_not_deleted(bank):
    with bank.file.open("w") as upload:
        print(payment(FIRST), file=upload, flush=True)
        await after(bank, inbox.WRITER_WAIT_S)
        assert bank.statuses() == {FIRST: "ACSC"}
        await after(bank, 2 * inbox.RETAIN_S)
        upload.write(payment(SECOND))
    await after(bank)
    assert (bank.statuses(), left(bank)) == (BOTH_PAID, [])


async def test_data_from_an_undetected_writer_is_paid_even_after_a_restart(bank, undetectable):
    with bank.file.open("w") as upload:
        print(payment(FIRST), file=upload, flush=True)
        await after(bank, inbox.RETAIN_S - 1)
        assert not bank.file.exists()
        upload.write(payment(SECOND))
    restart_inbox(bank)
    await after(bank)
    assert bank.statuses() == BOTH_PAID
    assert len(bank.payments.paid) == 2
    shutil.rmtree(bank.out)
    restart_inbox(bank)
    await after(bank, inbox.RETAIN_S)
    assert (bank.statuses(), left(bank)) == ({}, [])


async def test_truncated_xml_is_rejected_only_after_a_wait(bank, undetectable):
    with bank.file.open("w") as upload:
        print(payment(FIRST), file=upload, flush=True)
        await after(bank)
        upload.write(payment(SECOND)[:200])
    await after(bank, inbox.TRUNCATED_WAIT_S - 1)
    assert rejections(bank) == []
    await after(bank, 1)
    (answer,) = rejections(bank)
    assert "<Ref>day.xml</Ref>" in answer
    assert "Responses to its earlier content remain valid" in answer


async def test_a_file_that_replaces_the_one_just_read_is_not_deleted(bank, monkeypatch):
    bank.file.write_text(payment(FIRST))
    (newer := bank.file.with_name(".next")).write_text(payment(SECOND))
    repeat = bank.answers.repeat

    async def replace_then_repeat(numbers):
        if newer.exists():
            newer.rename(bank.file)
        await repeat(numbers)

    monkeypatch.setattr(bank.answers, "repeat", replace_then_repeat)
    await after(bank)
    assert bank.statuses() == BOTH_PAID


async def test_a_file_that_grows_during_the_read_is_judged_as_a_whole(bank, monkeypatch):
    bank.file.write_text(payment(FIRST))

    def growing(file):
        yield file.read_bytes()
        file.write_text(payment(FIRST) + payment(SECOND, "many"))

    with monkeypatch.context() as patch:
        patch.setattr(inbox, "_pieces", growing)
        await bank.look()
    await after(bank)
    assert (bank.payments.paid, len(rejections(bank))) == ([], 1)


@linux_only
@pytest.mark.parametrize("text", [payment(FIRST), "no XML"], ids=["payment", "malformed"])
async def test_a_file_that_cannot_be_removed_is_answered_once(bank, monkeypatch, text):
    bank.file.write_text(text)
    rename = Path.rename

    def read_only(path, target):
        if path == bank.file:
            raise PermissionError(errno.EACCES, "Permission denied")
        return rename(path, target)

    with monkeypatch.context() as patch:
        patch.setattr(Path, "rename", read_only)
        await after(bank)
        (answer,) = bank.out.glob("*.xml")
        answer.unlink()
        await after(bank)
        assert "Permission denied" in bank.inbox.trouble
    await after(bank)
    assert (list(bank.out.glob("*.xml")), left(bank), bank.inbox.trouble) == ([], [], "")


@pytest.mark.parametrize("removed", ["out/.staged", "out", "in"])
async def test_a_removed_folder_is_created_again(bank, removed):
    shutil.rmtree(bank.folder / removed)
    await bank.look()
    bank.file.with_name("x" * 255).write_text(payment(FIRST))
    await after(bank)
    assert (bank.statuses(), bank.inbox.trouble) == ({FIRST: "ACSC"}, "")


@linux_only
def test_leases_are_not_trusted_on_a_network_file_system(tmp_path, monkeypatch):
    (file := tmp_path / "day.xml").touch()
    assert writer_of(file) is Writer.NONE
    device = f"{os.major(file.stat().st_dev)}:{os.minor(file.stat().st_dev)}"
    (tmp_path / "mounts").write_text(f"36 35 {device} / /mnt rw shared:1 - nfs4 host:/in rw\n")
    monkeypatch.setattr(open_files, "MOUNTS", tmp_path / "mounts")
    assert writer_of(file) is Writer.UNKNOWN
