"""After a crash between any two steps, the gateway resumes, pays each payment once, and gives each
message one final response.
"""

import pytest

from tallystick.services.iso.delivery.atomic_folder import AtomicFolder
from tallystick.services.iso.intake import inbox
from tallystick.services.iso.store import message_store, outbox_store
from tallystick.services.sql.connections import open_database
from tests.unit.services.iso.harness import Killed, make_uetrs, payment_xml, running_gateway

STEPS = ("add_messages", "release_file", "add_entries", "delete_entries")
"""The transactions of `store`, in order."""


@pytest.mark.parametrize("is_large", [False, True], ids=["small", "large"])
@pytest.mark.parametrize("when", ["before", "after"])
@pytest.mark.parametrize("step", [*STEPS, "stage", "publish"])
async def test_gateway_resumes_after_crash_at_any_step(tmp_path, monkeypatch, step, when, is_large):
    if is_large or step == "release_file":  # a small file is stored as released
        monkeypatch.setattr(inbox, "SMALL_FILE_BYTES_MAX", 0)
    ids = make_uetrs(3)
    database = open_database(f"sqlite:///{tmp_path / 'books.sqlite'}")
    folder = tmp_path / "in"
    async with running_gateway(tmp_path, database) as gateway:
        (folder / "day.xml").write_text("<All>" + "".join(map(payment_xml, ids)) + "</All>")
        owner = next(
            item for item in (message_store, outbox_store, AtomicFolder) if hasattr(item, step)
        )
        original = getattr(owner, step)

        def crash(*arguments: object) -> None:
            if when == "after" and step in STEPS:
                monkeypatch.setattr(owner, step, original)
                original(*arguments)
                # Commit, to simulate a crash just after the write became durable.
                arguments[0].commit()
            elif when == "after":
                original(*arguments)
            raise Killed

        monkeypatch.setattr(owner, step, crash)
        with pytest.raises(BaseException) as exc_info:
            await process_all(gateway)
        assert exc_info.value.__class__ is Killed
        monkeypatch.undo()

        before_crash = {file.name: file.read_bytes() for file in gateway.out.glob("*.xml")}
        for file in gateway.out.glob("*.xml"):
            file.unlink()  # the bank's system collects them immediately
        await gateway.start()
        await process_all(gateway)
        after_restart = {file.name: file.read_bytes() for file in gateway.out.glob("*.xml")}
        assert len(before_crash | after_restart) == len(before_crash) + len(after_restart) == 3
        assert len(gateway.payments.paid) == 3
        assert await database.read(message_store.read_backlog) == (0, None)
        assert not list(folder.iterdir())
        assert not list((gateway.out / ".staged").glob("*.xml"))
    await database.close()


async def process_all(gateway) -> None:
    """Process the inbox and then all due messages."""
    await gateway.look()
    await gateway.process_due()
