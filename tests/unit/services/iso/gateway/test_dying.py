"""A hub that ends between any two steps: the next one goes on, every payment happens once, and every message has one final answer."""

import pytest

from tallystick.services.books.database import open_database
from tallystick.services.iso import store
from tallystick.services.iso.interbank.atomic_folder import AtomicFolder
from tests.unit.services.iso.gateway.stage import Killed, hub, payment, uetrs

STEPS = ("add", "release", "end", "published")
"""The transactions of `store`, in their order."""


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
                # What the database has taken stays, whatever became of the process.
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
            file.unlink()  # the bank's own system takes them away at once
        await bank.start()
        await go_through(bank)
        left = {file.name: file.read_bytes() for file in bank.out.glob("*.xml")}
        assert len(answers | left) == 3
        assert answers | left == left | answers  # whatever was answered twice says the same
        assert len(bank.payments.paid) == 3
        assert await database.read(store.waiting) == (0, None)
        assert not list(folder.iterdir())
        assert not list((bank.out / ".staged").iterdir())
    await database.close()


async def go_through(bank) -> None:
    """Take what lies in the folder, and work until nothing is left."""
    await bank.look()
    await bank.work()
