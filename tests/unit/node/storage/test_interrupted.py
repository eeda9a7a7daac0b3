"""Tests that an exception during a write, especially Ctrl-C, leaves none of that write on disk and
keeps the store usable.
"""

from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

import pytest

from tallystick.node.core.ledger import schema
from tallystick.node.storage import encrypted_store, page_files
from tallystick.node.storage.leveldb import LevelStore
from tallystick.node.storage.write_overlay import Pairs
from tests.unit.node.storage.sealed_folder import NEW, OLD, opened


class Interrupted(dict[bytes, bytes | None]):
    """A batch that simulates Ctrl-C after half of its rows have been read."""

    def items(self) -> Iterator[tuple[bytes, bytes | None]]:  # type: ignore[override]
        for number, pair in enumerate(super().items()):
            if number == len(self) // 2:
                raise KeyboardInterrupt
            yield pair


def interrupt_next(patch: pytest.MonkeyPatch) -> None:
    """Interrupt the next write while its LevelDB batch is being filled."""
    honest: Callable[[page_files.RowFiles, Pairs], Pairs] = page_files.RowFiles.put

    def put(files: page_files.RowFiles, pairs: Pairs) -> Pairs:
        patch.setattr(page_files.RowFiles, "put", honest)
        return Interrupted(honest(files, pairs))

    patch.setattr(page_files.RowFiles, "put", put)


def test_a_write_that_is_interrupted_writes_nothing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = LevelStore(tmp_path)
    store.write([{b"a": b"old", b"b": b"old"}])
    interrupt_next(monkeypatch)
    with pytest.raises(KeyboardInterrupt):
        store.write([{b"a": None, b"b": None, b"c": b"new", b"d": b"new"}])
    with pytest.raises(TypeError):
        store.write([{b"a": b"new", b"b": 5}])  # type: ignore[dict-item]
    store.close()
    store = LevelStore(tmp_path)
    assert dict(store.scan(b"")) == {b"a": b"old", b"b": b"old"}
    store.close()


def accounts(first: int, row: bytes) -> dict[bytes, bytes | None]:
    return {schema.ACCOUNT + bytes([number]) + bytes(19): row for number in range(first, first + 4)}


def written(store: encrypted_store.SealedStore, writes: Sequence[Pairs]) -> None:
    for pairs in writes:
        store.write([pairs])


def test_a_sealed_store_goes_on_after_an_interrupted_write(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The accounts in memory must match those on disk, and their journal must have no gap."""
    store = opened(tmp_path)
    written(store, [accounts(0, b"old")])
    interrupt_next(monkeypatch)
    with pytest.raises(KeyboardInterrupt):
        store.write([accounts(2, b"never")])
    assert dict(store.scan(schema.ACCOUNT)) == accounts(0, b"old")
    written(store, [accounts(3, b"new")])
    store.close()
    store = opened(tmp_path)
    assert dict(store.scan(schema.ACCOUNT)) == accounts(0, b"old") | accounts(3, b"new")
    store.close()


def test_rows_whose_new_seal_was_interrupted_are_sealed_again_before_their_key_goes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    rows: dict[bytes, bytes | None] = {b"t%03d" % number: b"%d" % number for number in range(90)}
    store = opened(tmp_path)
    store.write([rows])
    store.rekey(NEW)
    monkeypatch.setattr(encrypted_store, "REWRITTEN_ROWS_MAX", 20)
    interrupt_next(monkeypatch)
    with pytest.raises(KeyboardInterrupt):
        store.write([{b"u": b"1"}])
    while store.ring.rewriting:
        store.write([{b"v": b"1"}])
    store.close()
    store = opened(tmp_path, OLD, NEW)
    assert dict(store.scan(b"")) == rows | {b"v": b"1"}
    store.close()
