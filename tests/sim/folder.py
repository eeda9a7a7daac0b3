"""A simulated data directory for maintenance commands (`node.maintenance.ports.Folder`), with the
active ledger and the files created alongside it.

Each change is one disk operation. The disk may fail before or after it, or lose power at that
point.
"""

from collections.abc import Iterator, Mapping, Sequence
from collections.abc import Set as AbstractSet
from pathlib import Path

from tallystick.network.wire.errors import OperationalError
from tests.sim.disk import Disk, SimStore

LEDGER = "ledger"


class HeldStore:
    """A database opened by one process (`node.maintenance.ports.WritableStore`)."""

    def __init__(self, disk: Disk, store: SimStore) -> None:
        self._disk, self._store = disk, store

    def get(self, key: bytes) -> bytes | None:
        return self._store.get(key)

    def lacking(self, keys: AbstractSet[bytes]) -> set[bytes]:
        return self._store.lacking(keys)

    def found(self, keys: set[bytes]) -> dict[bytes, bytes]:
        return self._store.found(keys)

    def scan(self, prefix: bytes) -> Iterator[tuple[bytes, bytes]]:
        return self._store.scan(prefix)

    def stage(self, pairs: Mapping[bytes, bytes | None]) -> None:
        self._store.stage(pairs)

    def write(self, batches: Sequence[Mapping[bytes, bytes | None]]) -> None:
        self._disk.change(lambda: self._store.write(batches))

    def close(self) -> None:
        """Do nothing, because there are no resources to release."""


class SimFolder:
    """One host's data directory. Its ledger is the node's store, and counts as missing while that
    store is empty.
    """

    def __init__(self, name: str, disk: Disk) -> None:
        self.path = Path(name)
        self._disk = disk

    @property
    def _entries(self) -> dict[str, SimStore | str]:
        ledger = {LEDGER: self._disk.store} if self._disk.store.snapshot() else {}
        return ledger | self._disk.beside

    def ledger(self) -> HeldStore:
        if not self.has(LEDGER):
            raise OperationalError(f"there is no ledger in {self.path}")
        return HeldStore(self._disk, self._disk.store)

    def make(self, name: str) -> HeldStore:
        made = self._disk.beside.setdefault(f"{name}/{LEDGER}", SimStore())
        if isinstance(made, str):
            raise OperationalError(f"{name}/{LEDGER} is a file")
        return HeldStore(self._disk, made)

    def has(self, name: str) -> bool:
        return any(each == name or each.startswith(f"{name}/") for each in self._entries)

    def names(self, name: str) -> list[str]:
        inside = [each for each in self._entries if each.startswith(f"{name}/")]
        return sorted({each.removeprefix(f"{name}/").split("/")[0] for each in inside})

    def read(self, name: str) -> str:
        found = self._disk.beside[name]
        if not isinstance(found, str):
            raise OperationalError(f"{name} is a folder")
        return found

    def write(self, name: str, text: str) -> None:
        self._disk.change(lambda: self._disk.beside.update({name: text}))

    def move(self, name: str, to: str) -> None:
        self._disk.change(lambda: self._put(to, self._taken(name)))

    def remove(self, name: str) -> None:
        if self.has(name):
            self._disk.change(lambda: self._forget(name))

    def _taken(self, name: str) -> SimStore | str:
        if name != LEDGER:
            return self._disk.beside.pop(name)
        ledger, self._disk.store = self._disk.store, SimStore()
        return ledger

    def _put(self, name: str, entry: SimStore | str) -> None:
        if name == LEDGER and isinstance(entry, SimStore):
            self._disk.store = entry
        else:
            self._disk.beside[name] = entry

    def _forget(self, name: str) -> None:
        for each in [
            each for each in self._disk.beside if each == name or each.startswith(f"{name}/")
        ]:
            del self._disk.beside[each]
