"""After a crash between any two steps, the gateway resumes, pays each payment once, and gives each
message one final response.
"""

import pytest

from tallystick.services.books.database import open_database
from tallystick.services.iso import store
from tallystick.services.iso.interbank.atomic_folder import AtomicFolder
from tests.unit.services.iso.gateway.stage import Killed, hub, payment, uetrs

STEPS = ("add", "release", "end", "published")
"""The transactions of `store`, in order."""


@pytest.mark.parametrize("when", ["before", "after"])
@pytest.mark.parametrize("step", [*STEPS, "stage", "publish"])
async def test_the_next_process_goes_on(tmp_path, monkeypatch, step, when):
    ids = uetrs(3)
    database = open_database(f"sqlite:///{tmp_path / 'books.sqlite'}")
    folder = tmp_path / "in"
    async with hub(tmp_path, database) as bank:
        (folder / "day.xml").write_text("<All>" + "".join(map(payment, ids)) + "</All>")
        place = store if step in STEPS else AtomicFolder
        plain = getattr(place, step)

        def dies(*arguments: object) -> None:
            if when == "after" and step in STEPS:
                monkeypatch.setattr(place, step, plain)
                plain(*arguments)
                # Commit, to simulate a crash just after the write became durable.
                arguments[0].commit()
            elif when == "after":
                plain(*arguments)
            raise Killed

        monkeypatch.setattr(place, step, dies)
        with pytest.raises(BaseException) as ended:
            await go_through(bank)
        assert ended.value.__class__ is Killed
        monkeypatch.undo()

        answers = {file.name: file.read_bytes() for file in bank.out.glob("*.xml")}
        for file in bank.out.glob("*.xml"):
            file.unlink()  # the bank's system collects them immediately
        await bank.start()
        await go_through(bank)
        left = {file.name: file.read_bytes() for file in bank.out.glob("*.xml")}
        assert len(answers | left) == 3
        assert answers | left == left | answers  # repeated responses are identical
        assert len(bank.payments.paid) == 3
        assert await database.read(store.waiting) == (0, None)
        assert not list(folder.iterdir())
        assert not list((bank.out / ".staged").iterdir())
    await database.close()


async def go_through(bank) -> None:
    """Process the inbox and then all due messages."""
    await bank.look()
    await bank.work()
