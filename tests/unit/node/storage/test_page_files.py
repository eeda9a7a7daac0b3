"""Tests for large account pages, which are stored in files alongside the database. An interrupted
write leaves either the old rows or the new ones.
"""

from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from tallystick.network.wire.errors import OperationalError
from tallystick.node.storage import page_files, resident_table
from tallystick.node.storage.leveldb import LevelStore
from tallystick.node.storage.page_files import ROW_BYTES_MIN, RowFiles
from tallystick.node.storage.resident_table import PAGE
from tests.unit.node.storage.sealed_folder import opened

ROWS = {"none": None, "small": b"small", "1": b"1" * ROW_BYTES_MIN, "2": b"2" * ROW_BYTES_MIN}
WRITES = st.dictionaries(st.sampled_from([PAGE + b"a", PAGE + b"b"]), st.sampled_from(list(ROWS)))


def test_a_large_page_is_a_row_like_any_other(tmp_path: Path) -> None:
    """Write a page that is large, shorter, small and large again, along with a large row of another
    table.
    """
    for more in (9, 0, -1, 1):
        page = b"%2d" % more + bytes(ROW_BYTES_MIN + more - 2)
        rows = {b"B1": bytes(ROW_BYTES_MIN), PAGE + b"1": page}
        store = LevelStore(tmp_path)
        store.write([rows])
        assert store.get(PAGE + b"1") == rows[PAGE + b"1"]
        store.close()
        store = LevelStore(tmp_path)
        assert dict(store.scan(b"")) == dict(store.after(b"A")) == rows
        assert store.verify() == 2
        store.close()
    assert len(list((tmp_path / "ledger").glob("page-*"))) == 2


@settings(max_examples=60, deadline=None)
@example([({PAGE + b"a": "1"}, True), ({PAGE + b"a": "2"}, False)])
@given(st.lists(st.tuples(WRITES, st.booleans()), max_size=12))
def test_a_write_that_never_ended_changes_nothing(
    writes: list[tuple[dict[bytes, str], bool]],
) -> None:
    """Each write has a flag that says whether its batch became durable after its files or the
    process died in between.
    """
    database: dict[bytes, bytes | None] = {}
    expected: dict[bytes, bytes | None] = {}
    with TemporaryDirectory() as folder:
        for rows, is_durable in writes:
            pairs = {key: ROWS[row] for key, row in rows.items()}
            files = RowFiles(Path(folder), database.get)
            below = files.put(pairs)
            if is_durable:
                database |= below
                expected |= pairs
            assert expected == {
                key: None if row is None else files.whole(key, row) for key, row in database.items()
            }


@pytest.mark.parametrize("damage", ["changed", "cut", "exchanged", "gone"])
def test_a_damaged_file_is_not_read(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, damage: str
) -> None:
    monkeypatch.setattr(resident_table, "PAGE_COST_BYTES_MIN", 1)  # make every write flush pages
    monkeypatch.setattr(page_files, "ROW_BYTES_MIN", 40)
    accounts = [b"a" + bytes([page]) + bytes(19) for page in (0, 1)]
    store = opened(tmp_path)
    for _ in range(3):
        store.write([dict.fromkeys(accounts, bytes(60))])
    store.close()
    files = sorted((tmp_path / "ledger").glob("page-*"))
    contents = [path.read_bytes() for path in files]
    for number, (path, held) in enumerate(zip(files, contents, strict=True)):
        if damage == "changed":
            path.write_bytes(held[:-1] + bytes([held[-1] ^ 1]))
        elif damage == "cut":
            path.write_bytes(held[:-1])
        elif damage == "exchanged":
            path.write_bytes(contents[number - 1])
        else:
            path.unlink()
    store = opened(tmp_path)
    with pytest.raises(OperationalError, match=r"cannot be decrypted|cannot read a page"):
        store.get(accounts[0])
    store.close()
