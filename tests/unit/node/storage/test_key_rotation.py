"""Tests for storage key rotation. The keyring changes immediately, rows are re-encrypted gradually,
and a crash at any step loses nothing.
"""

import os
import shutil
import signal
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator, Sequence
from itertools import islice
from pathlib import Path

import pytest

from tallystick.network.wire.errors import OperationalError
from tallystick.node.storage import encrypted_store, keyring, row_encryption
from tallystick.node.storage.keyring import head_of
from tallystick.node.storage.leveldb import LevelStore
from tallystick.node.storage.write_overlay import Pairs
from tests.unit.node.storage.sealed_folder import NEW, OLD, OTHER, opened, raw_rows

ROWS = 1_500
ROOT = Path(__file__).resolve().parents[4]


@pytest.fixture
def filled(tmp_path: Path) -> tuple[Path, dict[bytes, bytes]]:
    """Return a closed store with 1,500 rows encrypted under two data keys."""
    rows = {b"t" + os.urandom(52): os.urandom(44) for _ in range(ROWS)}
    folder = tmp_path / "data"
    for half in (0, 1):
        store = opened(folder)
        store.write([dict(islice(rows.items(), half, None, 2))])
        store.close()
    return folder, rows


@pytest.mark.control(
    "PCI 3.7.4", "a node rotates its key while running, after which the old key decrypts nothing"
)
def test_after_rekeying_the_old_key_opens_nothing_and_rows_follow_with_the_nodes_own_writes(
    filled: tuple[Path, dict[bytes, bytes]],
) -> None:
    folder, rows = filled
    store = opened(folder)
    store.rekey(NEW)
    assert head_of(folder).key == NEW.id
    writes = 0
    while store.ring.rewriting:
        store.write([{b"m/final": b"%d" % writes}])
        assert dict(islice(store.scan(b"t"), 3)).items() <= rows.items()
        writes += 1
    assert writes == -(-ROWS // encrypted_store.REWRITTEN_ROWS_MAX)
    assert dict(store.scan(b"t")) == rows
    assert len(store.ring.data_keys) == 1
    store.close()
    assert {row_encryption.key_number(row) for row in raw_rows(folder).values()} == {3}
    with pytest.raises(OperationalError, match=r"wrong key: .* encrypted with the key with the id"):
        opened(folder, OLD)
    store = opened(folder, NEW)
    assert store.verify() == ROWS + 1
    store.close()


class PowerCut(Exception):
    """A simulated power failure."""


@pytest.mark.parametrize("step", range(1, 30))
def test_a_crash_at_any_step_of_rekeying_loses_nothing_and_the_next_life_goes_on(
    filled: tuple[Path, dict[bytes, bytes]], monkeypatch: pytest.MonkeyPatch, step: int
) -> None:
    """A step is a write of a temporary keyring file, a rename or a database write."""
    folder, rows = filled
    left = [step]
    ours = threading.get_ident()  # count only this thread's writes

    def cut_before(call: Callable[..., object]) -> Callable[..., object]:
        def counted(*facts: object, **named: object) -> object:
            if threading.get_ident() != ours:
                return call(*facts, **named)
            left[0] -= 1
            if left[0] == 0:
                raise PowerCut
            return call(*facts, **named)

        return counted

    store = opened(folder)
    finished = False
    with monkeypatch.context() as patch:
        patch.setattr(Path, "rename", cut_before(Path.rename))
        patch.setattr("os.fsync", cut_before(os.fsync))
        patch.setattr(LevelStore, "write", cut_before(LevelStore.write))
        try:
            store.rekey(NEW)
            for _ in store.rewrite_all(256):
                pass
            finished = True
        except PowerCut:
            pass
    store._below.close()

    store = opened(folder, OLD, NEW)
    assert dict(store.scan(b"t")) == rows
    store.rekey(NEW)
    for _ in store.rewrite_all():
        pass
    assert dict(store.scan(b"t")) == rows
    store.close()
    with pytest.raises(OperationalError, match="wrong key"):
        opened(folder, OLD)
    assert step < 29 or finished, "the steps of a rekeying are more than this test takes"


def test_a_rekeying_that_arrives_during_a_write_passes_over_no_row(
    filled: tuple[Path, dict[bytes, bytes]], monkeypatch: pytest.MonkeyPatch
) -> None:
    folder, rows = filled
    store = opened(folder)
    store.rekey(NEW)
    real, writes = LevelStore.write, [0]

    def write(below: LevelStore, batches: Sequence[Pairs]) -> None:
        writes[0] += 1
        if writes[0] in (2, 5):  # as another thread could, between encryption and the write
            store.rekey(OTHER)
        real(below, batches)

    monkeypatch.setattr(LevelStore, "write", write)
    for _ in store.rewrite_all(256):
        pass
    assert dict(store.scan(b"t")) == rows
    in_use = {row_encryption.key_number(row) for _, row in store._below.scan(b"t")}
    assert in_use <= set(store.ring.data_keys)
    assert min(in_use) >= store.ring.retire_below
    store.close()


def test_a_rekeying_during_a_write_loses_no_row(tmp_path: Path) -> None:
    """The rotation arrives after a write has started its re-encryption pass. Rows encrypted now use
    a retiring key, and the next pass must not skip them.
    """
    store = opened(tmp_path / "data")
    store.write([{b"a%d" % number: b"old" for number in range(10)}])
    store.rekey(NEW)
    below = store._below
    honest = below.after

    def after(key: bytes) -> Iterator[tuple[bytes, bytes]]:
        below.after = honest  # type: ignore[method-assign]
        store.rekey(OTHER)
        return honest(key)

    below.after = after  # type: ignore[method-assign]
    store.write([{b"a0": b"new"}])
    assert store.ring.rewriting
    store.close()
    store = opened(tmp_path / "data", OTHER)
    for _ in store.rewrite_all():
        pass
    store.close()
    store = opened(tmp_path / "data", OTHER)
    assert dict(store.scan(b"a")) == {
        b"a0": b"new",
        **{b"a%d" % number: b"old" for number in range(1, 10)},
    }
    store.close()


def test_rows_that_the_node_writes_or_deletes_during_the_walk_stay_as_it_left_them(
    filled: tuple[Path, dict[bytes, bytes]],
) -> None:
    folder, rows = filled
    store = opened(folder)
    store.rekey(NEW)
    names = sorted(rows, key=store._names.opaque)
    for at in range(0, ROWS, 100):
        changed: dict[bytes, bytes | None] = {names[at]: b"changed", names[at + 1]: None}
        store.write([changed])
        rows[names[at]] = b"changed"
        del rows[names[at + 1]]
    for _ in store.rewrite_all():
        pass
    assert dict(store.scan(b"t")) == rows
    store.close()


def test_a_store_that_was_opened_too_often_seals_its_rows_anew_by_itself(
    filled: tuple[Path, dict[bytes, bytes]], monkeypatch: pytest.MonkeyPatch
) -> None:
    folder, rows = filled
    monkeypatch.setattr(keyring, "DATA_KEYS_BEFORE_REWRITING", 2)
    store = opened(folder)
    store.write([{b"m/final": b"1"}])
    assert store.ring.rewriting
    for _ in range(8):
        store.write([{b"m/final": b"1"}])
    assert len(store.ring.data_keys) == 1
    assert dict(store.scan(b"t")) == rows
    store.close()


def test_a_scan_that_began_before_the_keys_changed_ends_well(
    filled: tuple[Path, dict[bytes, bytes]],
) -> None:
    folder, rows = filled
    store = opened(folder)
    scan = store.scan(b"t")
    begun = dict(islice(scan, 10))
    store.rekey(NEW)
    for _ in store.rewrite_all():
        pass
    assert begun | dict(scan) == rows
    store.close()


@pytest.mark.control(
    "PCI 3.7.5", "a stolen key cannot decrypt data written after the key was replaced"
)
def test_the_copy_of_an_old_folder_with_its_old_key_does_not_open_what_came_after(
    filled: tuple[Path, dict[bytes, bytes]], tmp_path: Path
) -> None:
    folder, _ = filled
    shutil.copytree(folder, tmp_path / "stolen before")
    store = opened(folder)
    store.rekey(NEW)
    for _ in store.rewrite_all():
        pass
    store.write([{b"a" + bytes(20): b"written after"}])
    store.close()
    # An attacker with the old key and all old data keys copies the old keyring next to the new
    # rows.
    for name in keyring.FILES:
        shutil.copy(tmp_path / "stolen before" / name, folder / name)
    thief = opened(folder, OLD)
    for hidden, row in thief._below.scan(b""):
        with pytest.raises(OperationalError, match="cannot be decrypted"):
            thief._opener.opened(hidden, row)
    thief.close()


WRITES_AND_REKEYS = """
import sys, threading, time
from pathlib import Path
from tests.unit.node.storage.sealed_folder import NEW, OLD, opened

store = opened(Path(sys.argv[1]), OLD, NEW)

first = int(sys.argv[2])

def rekey():
    while True:
        time.sleep(0.03)
        store.rekey(NEW if store.ring.key_encryption is OLD else OLD)

threading.Thread(target=rekey, daemon=True).start()
number = first
while True:
    number += 1
    name = number.to_bytes(8, "big")
    store.write([{b"a" + name: name * 9, b"b" + name: name, b"m/newest": name}])
    print(number, flush=True)
"""


def test_a_process_killed_while_it_changes_keys_over_and_over_has_every_row_it_acknowledged(
    tmp_path: Path,
) -> None:
    acknowledged = 0
    for life in range(4):
        command = [
            sys.executable,
            "-c",
            WRITES_AND_REKEYS,
            str(tmp_path / "data"),
            str(acknowledged),
        ]
        with subprocess.Popen(command, cwd=ROOT, stdout=subprocess.PIPE, text=True) as child:
            assert child.stdout is not None
            for _ in range(10 + 17 * life):
                acknowledged = int(child.stdout.readline())
            child.send_signal(signal.SIGKILL)
            for line in child.stdout:  # include acknowledgements printed just before the kill
                if line.endswith("\n"):
                    acknowledged = int(line)
        store = opened(tmp_path / "data", OLD, NEW)
        newest = int.from_bytes(store.get(b"m/newest") or b"", "big")
        assert newest >= acknowledged
        rows = dict(store.scan(b""))
        names = [number.to_bytes(8, "big") for number in range(1, newest + 1)]
        assert rows == {
            b"m/newest": names[-1],
            **{b"a" + name: name * 9 for name in names},
            **{b"b" + name: name for name in names},
        }
        assert len(store.ring.data_keys) < keyring.DATA_KEYS_BEFORE_REWRITING
        store.close()
        acknowledged = newest
