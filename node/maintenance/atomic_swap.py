"""Builds a new ledger in a staging folder and swaps it with the current one, as the final step of
`repair`, `restore` and `join`.

The steps, with `repair` as the example:

- Build `data/repair/ledger` in synced batches and verify it.
- Write `data/repair/ready`, which marks the new ledger as complete and names the folder for the old
  one, such as `old-1`.
- Move `data/ledger` to `data/old-1/ledger`, move `data/repair/ledger` to `data/ledger`, and remove
  `data/repair`.

An encrypted ledger is moved together with its keyring. After a power failure at any point, the next
call resumes at the right step. A node must check `unfinished` before it starts. A ledger that was
in use is never deleted.
"""

from pathlib import Path

from tallystick.network.wire.errors import OperationalError
from tallystick.node.maintenance.ports import Folder, WritableStore
from tallystick.node.maintenance.store_factory import MOVED

AGAIN = {
    "repair": "`tallystick ledger repair`",
    "restore": "`tallystick ledger restore`",
    "join": "the node with `--join`",
}
"""The command to rerun after an interruption, for each staging folder."""
READY = "ready"


class StagingFolder:
    """A staging folder inside the data folder, in which a replacement ledger is built."""

    def __init__(self, folder: Folder, name: str) -> None:
        self._folder = folder
        self._name = name
        self._ready = f"{name}/{READY}"

    @property
    def exists(self) -> bool:
        """Whether a replacement ledger has been started. An empty staging folder left by a crash
        does not count.
        """
        return self._folder.has(self._name) and bool(self._folder.names(self._name))

    @property
    def ready(self) -> bool:
        """Whether the replacement ledger is complete and only the swap remains."""
        return self._folder.has(self._ready)

    def open(self, *, from_scratch: bool = False) -> WritableStore:
        """Open the partially built ledger. Start from scratch if `from_scratch` is True or the
        ledger cannot be read.
        """
        if from_scratch:
            self.drop()
        try:
            return self._folder.make(self._name)
        except OperationalError:
            self.drop()
            return self._folder.make(self._name)

    def set_ready(self) -> None:
        """Durably mark the replacement ledger as complete, which commits to finishing the swap.
        Close the ledger first.
        """
        self._folder.write(self._ready, self._free_name())

    def exchange(self) -> Path | None:
        """Swap in the new ledger and return the folder to which the old one was moved, or None if
        there was none. Safe to repeat after a crash at any step.
        """
        folder = self._folder
        kept = folder.read(self._ready)
        for name in MOVED:
            made = f"{self._name}/{name}"
            if not folder.has(made):
                continue  # already moved, or the keyring of an unencrypted ledger
            if folder.has(name) and not folder.has(f"{kept}/{name}"):
                folder.move(name, f"{kept}/{name}")
            folder.move(made, name)
        self.drop()
        return folder.path / kept if folder.has(kept) else None

    def drop(self) -> None:
        """Delete the staging folder.

        The marker file `ready` is deleted last, so that an interrupted ledger swap still completes
        after a crash.
        """
        if not self._folder.has(self._name):
            return
        for each in sorted(self._folder.names(self._name), key=lambda name: name == READY):
            self._folder.remove(f"{self._name}/{each}")
        self._folder.remove(self._name)

    def _free_name(self) -> str:
        number = 1
        while self._folder.has(f"old-{number}"):
            number += 1
        return f"old-{number}"


def unfinished(folder: Path) -> str | None:
    """Return an error message if `folder` contains an unfinished repair, restore or join, and None
    otherwise. Raises `OperationalError` if the folder cannot be read.
    """
    try:
        begun = [name for name in AGAIN if _holds_anything(folder / name)]
    except OSError as error:
        raise OperationalError(f"cannot read {folder}: {error.strerror}") from None
    if not begun:
        return None
    return (
        f"a {begun[0]} of the ledger in {folder} was started and not finished: run "
        f"{AGAIN[begun[0]]} again to resume it"
    )


def _holds_anything(folder: Path) -> bool:
    return folder.is_dir() and any(folder.iterdir())
