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


class InterruptingBatch(dict[bytes, bytes | None]):
    """A batch that simulates Ctrl-C after half of its rows have been read."""

    def items(self) -> Iterator[tuple[bytes, bytes | None]]:  # type: ignore[override]
        for number, pair in enumerate(super().items()):
            if number == len(self) // 2:
                raise KeyboardInterrupt
            yield pair


def interrupt_next_write(patch: pytest.MonkeyPatch) -> None:
    """Interrupt the next write while its LevelDB batch is being filled."""
    original_put: Callable[[page_files.PageFiles, Pairs], Pairs] = (
        page_files.PageFiles.write_large_pages
    )

    def put(files: page_files.PageFiles, pairs: Pairs) -> Pairs:
        patch.setattr(page_files.PageFiles, "write_large_pages", original_put)
        return InterruptingBatch(original_put(files, pairs))

    patch.setattr(page_files.PageFiles, "write_large_pages", put)


def test_interrupted_write_writes_nothing(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    store = LevelStore(tmp_path)
    store.write([{b"a": b"old", b"b": b"old"}])
    interrupt_next_write(monkeypatch)
    with pytest.raises(KeyboardInterrupt):
        store.write([{b"a": None, b"b": None, b"c": b"new", b"d": b"new"}])
    with pytest.raises(TypeError):
        store.write([{b"a": b"new", b"b": 5}])  # type: ignore[dict-item]
    store.close()
    store = LevelStore(tmp_path)
    assert dict(store.scan(b"")) == {b"a": b"old", b"b": b"old"}
    store.close()


def make_account_rows(first: int, row: bytes) -> dict[bytes, bytes | None]:
    return {schema.ACCOUNT + bytes([number]) + bytes(19): row for number in range(first, first + 4)}


def write_all(store: encrypted_store.EncryptedStore, writes: Sequence[Pairs]) -> None:
    for pairs in writes:
        store.write([pairs])


def test_encrypted_store_continues_after_interrupted_write(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The accounts in memory must match those on disk, and their journal must have no gap."""
    store = opened(tmp_path)
    write_all(store, [make_account_rows(0, b"old")])
    interrupt_next_write(monkeypatch)
    with pytest.raises(KeyboardInterrupt):
        store.write([make_account_rows(2, b"never")])
    assert dict(store.scan(schema.ACCOUNT)) == make_account_rows(0, b"old")
    write_all(store, [make_account_rows(3, b"new")])
    store.close()
    store = opened(tmp_path)
    assert dict(store.scan(schema.ACCOUNT)) == make_account_rows(0, b"old") | make_account_rows(
        3, b"new"
    )
    store.close()


def test_interrupted_reencryption_is_redone_before_key_removal(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    rows: dict[bytes, bytes | None] = {b"t%03d" % number: b"%d" % number for number in range(90)}
    store = opened(tmp_path)
    store.write([rows])
    store.rekey(NEW)
    monkeypatch.setattr(encrypted_store, "REWRITTEN_ROWS_MAX", 20)
    interrupt_next_write(monkeypatch)
    with pytest.raises(KeyboardInterrupt):
        store.write([{b"u": b"1"}])
    while store.keyring.is_rewriting:
        store.write([{b"v": b"1"}])
    store.close()
    store = opened(tmp_path, OLD, NEW)
    assert dict(store.scan(b"")) == rows | {b"v": b"1"}
    store.close()
