"""If the disk, the store or a file fails while the gateway runs, each message still gets one
correct final response.
"""

import errno
import os
from contextlib import contextmanager

import pytest

from tallystick.network.wire.errors import OperationalError
from tallystick.services.books.database import open_database
from tallystick.services.iso import inbox, store, worker
from tallystick.services.iso.interbank import atomic_folder
from tallystick.services.iso.interbank.atomic_folder import AtomicFolder
from tallystick.services.iso.payment_status import refused
from tallystick.services.iso.stored_messages import unsealed
from tests.unit.services.iso.gateway.stage import SETTLED, hub, payment, uetrs


@pytest.fixture
async def bank(tmp_path, monkeypatch):
    monkeypatch.setattr(worker, "ERROR_PAUSE_S", 0)
    database = open_database(f"sqlite:///{tmp_path / 'books.sqlite'}")
    async with hub(tmp_path, database) as made:
        yield made
    await database.close()


@contextmanager
def full(*steps: str):
    """Make these store and directory operations fail as on a full disk."""

    def no_room(*_):
        raise OSError(errno.ENOSPC, "No space left on device")

    def not_kept(*_):
        raise OperationalError("the disk is full")

    with pytest.MonkeyPatch.context() as patch:
        for step in steps:
            of_store = hasattr(store, step)
            patch.setattr(
                store if of_store else AtomicFolder, step, not_kept if of_store else no_room
            )
        yield


def hand_in(bank, name, ids):
    (bank.folder / "in" / name).write_text("<All>" + "".join(map(payment, ids)) + "</All>")


async def due(bank):
    return await bank.database.read(store.due, bank.now_ms, 500)


@pytest.mark.parametrize(
    "steps", ["add", "release", "release drop", "stage", "end", "publish", "published"]
)
async def test_a_disk_that_is_full_for_a_while_loses_no_payment_and_no_answer(bank, steps):
    hand_in(bank, "day.xml", uetrs(3))
    with full(*steps.split()):
        await bank.look()
        await bank.working._work(await due(bank))
        assert (
            "disk is full" in (why := bank.inbox.trouble + bank.working.trouble) or "space" in why
        )
    await bank.look()
    await bank.work()
    await bank.working.inform()
    assert bank.statuses() == dict.fromkeys(uetrs(3), "ACSC")
    assert len(list(bank.out.glob("*.xml"))) == len(bank.payments.paid) == 3
    assert await bank.database.read(store.staged) == []
    assert not list((bank.folder / "in").iterdir())


@pytest.fixture
async def each_kind(tmp_path, database):
    async with hub(tmp_path, database) as made:
        yield made


async def test_payments_that_the_work_does_not_come_to_are_answered_as_open_once(each_kind):
    bank = each_kind
    await bank.take(*map(payment, uetrs(3)))
    await bank.working.inform()
    assert bank.statuses() == {}
    bank.now_ms += 60_000
    await bank.working.inform()
    assert bank.statuses() == dict.fromkeys(uetrs(3), "PDNG")
    for file in bank.out.glob("*.xml"):
        file.unlink()
    await bank.working.inform()
    await bank.start()
    assert bank.statuses() == {}
    await bank.work()
    assert bank.statuses() == dict.fromkeys(uetrs(3), "ACSC")


async def test_a_refusal_that_comes_too_late_never_reaches_the_folder(bank):
    """The payment's final response is already staged."""
    await bank.take(payment(*uetrs(1)))
    (row,) = await due(bank)
    (message,) = unsealed(bank.vault, [(row.people, row.sealed)])
    await bank.database.keep(store.sign, {row.number: b"signed"})
    taken_back = [(row, message, refused("DS02", "Taken back."))]
    with full("publish"), pytest.raises(OSError, match="space"):
        await bank.answers.say([(row, message, SETTLED)])
    assert not await bank.answers.say(taken_back)
    await bank.answers.catch_up()
    assert bank.statuses() == dict.fromkeys(uetrs(1), "ACSC")
    assert not list((bank.out / ".staged").iterdir())


async def test_what_has_ended_is_not_opened_again_by_work_that_comes_late(each_kind):
    bank = each_kind
    await bank.take(payment(*uetrs(1)))
    (row,) = await due(bank)
    await bank.database.keep(store.sign, {row.number: b"newer"})
    await bank.database.keep(store.unsign, row.number, b"older", bank.now_ms)
    assert [each.signed for each in await due(bank)] == [b"newer"]
    await bank.work()
    await bank.database.keep(store.unsign, row.number, b"newer", bank.now_ms)
    await bank.database.keep(store.postpone, [row.number], bank.now_ms)
    assert await bank.database.read(store.waiting) == (0, None)


async def test_a_message_whose_keys_are_lost_is_taken_anew_and_not_called_another_one(bank):
    """The key database was restored from a backup that is older than the store."""
    await bank.take(payment(*uetrs(1)))
    await bank.work()
    bank.vault.erase(*bank.vault.meant("Boulangerie Petit"))
    await bank.take(payment(*uetrs(1)))
    await bank.work()
    assert [b"ACSC" in file.read_bytes() for file in bank.out.glob("*.xml")] == [True]


@pytest.mark.parametrize("error", [PermissionError(errno.EACCES, "Permission denied"), KeyError()])
async def test_a_file_that_cannot_be_taken_holds_up_no_other(bank, monkeypatch, error):
    first, second = uetrs(2)
    hand_in(bank, "1.xml", [first])
    hand_in(bank, "2.xml", [second])
    pieces = inbox._pieces

    def failing(file):
        if file.name == "1.xml":
            raise error
        yield from pieces(file)

    monkeypatch.setattr(inbox, "_pieces", failing)
    await bank.look()
    await bank.work()
    assert bank.statuses() == {second: "ACSC"}
    assert "cannot process a file in" in bank.inbox.trouble
    (bank.folder / "in" / "1.xml").unlink()
    await bank.look()
    assert bank.inbox.trouble == ""


async def test_a_bad_file_whose_name_is_no_utf_8_is_answered_and_the_log_has_no_name(bank, capfd):
    (bank.folder / "in" / os.fsdecode(b"Mustermann-\xdcberweisung.xml")).write_text("no XML")
    await bank.look()
    (answer,) = bank.out.glob("*.xml")
    assert "<Ref>Mustermann-\ufffdberweisung.xml</Ref>" in answer.read_text()
    assert "Mustermann" not in "".join(capfd.readouterr())


def test_many_answers_need_few_open_files(tmp_path, monkeypatch):
    monkeypatch.setattr(atomic_folder, "OPEN_MAX", 3)
    handles = set()
    monkeypatch.setattr(os, "fsync", handles.add)
    AtomicFolder(tmp_path).put({f"{number}.xml": b"x" for number in range(20)})
    assert len(list(tmp_path.glob("*.xml"))) == 20
    assert len(handles) < 10
