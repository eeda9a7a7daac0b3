"""The gateway never deletes or answers bytes that it has not read, and answers a file once."""

import errno
import os
import shutil
import sys
from pathlib import Path

import pytest

from tallystick.services.iso.intake import inbox, open_files
from tallystick.services.iso.intake.inbox import Inbox
from tallystick.services.iso.intake.open_files import WriterState, detect_writer
from tallystick.services.iso.store import message_store
from tallystick.services.sql.connections import open_database
from tests.unit.network.iso20022.samples import sample_document
from tests.unit.services.iso.harness import (
    make_uetrs,
    payment_xml,
    running_gateway,
    unreadable_payment_xml,
)

FIRST, SECOND = make_uetrs(2)
BOTH_PAID = {FIRST: "ACSC", SECOND: "ACSC"}
linux_only = pytest.mark.skipif(sys.platform != "linux", reason="file leases exist only on Linux")


@pytest.fixture
async def gateway(tmp_path):
    database = open_database(f"sqlite:///{tmp_path / 'books.sqlite'}")
    async with running_gateway(tmp_path, database) as harness:
        harness.file = tmp_path / "in" / "day.xml"
        restart_inbox(harness)
        yield harness
    await database.close()


@pytest.fixture
def undetectable_writer(monkeypatch):
    """As on a network file system, or when another user owns the files."""
    monkeypatch.setattr(inbox, "detect_writer", lambda _: WriterState.UNKNOWN)


def restart_inbox(gateway):
    gateway.inbox = Inbox(
        gateway.file.parent,
        gateway.intake,
        gateway.answers,
        lambda _: None,
        lambda: gateway.now_ms / 1000,
    )


async def process_after(bank, seconds=0):
    await bank.look()
    bank.now_ms += int(seconds * 1000)
    await bank.look()
    await bank.process_due()


def remaining_files(gateway):
    return list(gateway.file.parent.iterdir())


def read_rejections(gateway):
    return [text for path in gateway.out.glob("*.xml") if "admi.002" in (text := path.read_text())]


@linux_only
@pytest.mark.parametrize("cut", [0, 200, len(payment_xml(FIRST))])
async def test_open_upload_is_not_read_until_closed(gateway, cut):
    text = payment_xml(FIRST) + payment_xml(SECOND)
    with gateway.file.open("w") as upload:
        print(text[:cut], end="", file=upload, flush=True)
        await process_after(gateway, inbox.WRITER_WAIT_S - 1)
        assert not list(gateway.out.glob("*.xml"))
        upload.write(text[cut:])
    await process_after(gateway)
    assert (gateway.read_statuses(), remaining_files(gateway)) == (BOTH_PAID, [])


@linux_only
@pytest.mark.parametrize("encoding", ["utf-8", "utf-16"])
async def test_recall_waits_for_an_open_file_but_other_payments_do_not(gateway, encoding):
    recall = sample_document("camt.056.001.08").replace("UTF-8", encoding)
    with gateway.file.open("w") as upload:
        await gateway.look()
        gateway.file.with_name("recall.xml").write_text(recall, encoding)
        gateway.file.with_name("other.xml").write_text(payment_xml(SECOND))
        await process_after(gateway, 1)
        assert (gateway.read_statuses(), gateway.inquiries) == ({SECOND: "ACSC"}, [])
        upload.write(payment_xml(FIRST))
    await gateway.look()
    rows = await gateway.database.read(message_store.read_due_messages, gateway.now_ms, 9)
    assert [row.name[:8] for row in rows] == ["pacs.008", "camt.056"]


@linux_only
async def test_file_left_open_is_paid_but_not_deleted(gateway):
    with gateway.file.open("w") as upload:
        print(payment_xml(FIRST), file=upload, flush=True)
        await process_after(gateway, inbox.WRITER_WAIT_S)
        assert gateway.read_statuses() == {FIRST: "ACSC"}
        await process_after(gateway, 2 * inbox.RETAIN_S)
        upload.write(payment_xml(SECOND))
    await process_after(gateway)
    assert (gateway.read_statuses(), remaining_files(gateway)) == (BOTH_PAID, [])


async def test_data_appended_by_undetected_writer_is_processed_after_restart(
    gateway, undetectable_writer
):
    with gateway.file.open("w") as upload:
        print(payment_xml(FIRST), file=upload, flush=True)
        await process_after(gateway, inbox.RETAIN_S - 1)
        assert not gateway.file.exists()
        upload.write(payment_xml(SECOND))
    restart_inbox(gateway)
    await process_after(gateway)
    assert gateway.read_statuses() == BOTH_PAID
    assert len(gateway.payments.paid) == 2
    shutil.rmtree(gateway.out)
    restart_inbox(gateway)
    await process_after(gateway, inbox.RETAIN_S)
    assert (gateway.read_statuses(), remaining_files(gateway)) == ({}, [])


async def test_truncated_xml_is_rejected_only_after_wait(gateway, undetectable_writer):
    with gateway.file.open("w") as upload:
        print(payment_xml(FIRST), file=upload, flush=True)
        await process_after(gateway)
        upload.write(payment_xml(SECOND)[:200])
    await process_after(gateway, inbox.TRUNCATED_WAIT_S - 1)
    assert read_rejections(gateway) == []
    await process_after(gateway, 1)
    (rejection,) = read_rejections(gateway)
    assert "<Ref>day.xml</Ref>" in rejection
    assert "Responses to its earlier content remain valid" in rejection


async def test_replacement_file_is_not_deleted_unread(gateway, monkeypatch):
    gateway.file.write_text(payment_xml(FIRST))
    (newer := gateway.file.with_name(".next")).write_text(payment_xml(SECOND))
    repeat = gateway.answers.republish

    async def replace_then_repeat(numbers):
        if newer.exists():
            newer.rename(gateway.file)
        await repeat(numbers)

    monkeypatch.setattr(gateway.answers, "republish", replace_then_repeat)
    await process_after(gateway)
    assert gateway.read_statuses() == BOTH_PAID


async def test_file_that_grows_during_read_is_validated_in_full(gateway, monkeypatch):
    gateway.file.write_text(payment_xml(FIRST))

    def read_then_append(file):
        yield file.read_bytes()
        file.write_text(payment_xml(FIRST) + unreadable_payment_xml(SECOND))

    with monkeypatch.context() as patch:
        patch.setattr(inbox, "_read_chunks", read_then_append)
        await gateway.look()
    await process_after(gateway)
    assert (gateway.payments.paid, len(read_rejections(gateway))) == ([], 1)


@linux_only
@pytest.mark.parametrize("text", [payment_xml(FIRST), "no XML"], ids=["payment", "malformed"])
async def test_unremovable_file_is_answered_once(gateway, monkeypatch, text):
    gateway.file.write_text(text)
    rename = Path.rename

    def failing_rename(path, target):
        if path == gateway.file:
            raise PermissionError(errno.EACCES, "Permission denied")
        return rename(path, target)

    with monkeypatch.context() as patch:
        patch.setattr(Path, "rename", failing_rename)
        await process_after(gateway)
        (response,) = gateway.out.glob("*.xml")
        response.unlink()
        await process_after(gateway)
        assert "Permission denied" in gateway.inbox.problem
    await process_after(gateway)
    assert (list(gateway.out.glob("*.xml")), remaining_files(gateway), gateway.inbox.problem) == (
        [],
        [],
        "",
    )


@pytest.mark.parametrize("removed", ["out/.staged", "out", "in"])
async def test_removed_folder_is_recreated(gateway, removed):
    shutil.rmtree(gateway.folder / removed)
    await gateway.look()
    gateway.file.with_name("x" * 255).write_text(payment_xml(FIRST))
    await process_after(gateway)
    assert (gateway.read_statuses(), gateway.inbox.problem) == ({FIRST: "ACSC"}, "")


@linux_only
def test_file_leases_are_not_trusted_on_network_file_system(tmp_path, monkeypatch):
    (file := tmp_path / "day.xml").touch()
    assert detect_writer(file) is WriterState.NONE
    device = f"{os.major(file.stat().st_dev)}:{os.minor(file.stat().st_dev)}"
    (tmp_path / "mounts").write_text(f"36 35 {device} / /mnt rw shared:1 - nfs4 host:/in rw\n")
    monkeypatch.setattr(open_files, "MOUNTINFO_PATH", tmp_path / "mounts")
    assert detect_writer(file) is WriterState.UNKNOWN
