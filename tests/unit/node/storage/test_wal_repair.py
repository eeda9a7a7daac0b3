"""Tests that every acknowledged write survives a power failure. Only the write in progress may be
lost, however much of it reached the disk.
"""

import random
import shutil
from collections.abc import Callable
from pathlib import Path
from struct import pack

import pytest

from tallystick.network.wire.errors import OperationalError
from tallystick.node.storage.leveldb import LevelStore
from tallystick.node.storage.wal_repair import BLOCK_BYTES, SECTOR_BYTES, masked_crc
from tests.unit.node.storage.power import tear

WRITES = 30


def rows_of(write: int, count: int = 4) -> dict[bytes, bytes | None]:
    """Return rows of random sizes, so that writes start and end anywhere in a sector and about one
    in three crosses a log block.
    """
    drawn = random.Random(write)
    return {b"%03d %d" % (write, n): drawn.randbytes(drawn.randrange(4_000)) for n in range(count)}


class Cut:
    """A database and its log before and after the last write. A power failure leaves a state
    between the two.
    """

    def __init__(self, folder: Path, last: dict[bytes, bytes | None]) -> None:
        self.folder = folder
        store = LevelStore(folder)
        self.rows: dict[bytes, bytes | None] = {}
        for write in range(WRITES):
            store.write([rows_of(write)])
            self.rows |= rows_of(write)
        [self.log] = (folder / "ledger").glob("*.log")
        self.begin = self.log.stat().st_size
        store.write([last])
        store.close()
        self.whole = self.log.read_bytes()

    def opened(self, log: bytes) -> dict[bytes, bytes]:
        """Open a copy of the database with `log` as its log file, and return its rows."""
        copy = self.folder.with_name("copy")
        shutil.rmtree(copy, ignore_errors=True)
        shutil.copytree(self.folder, copy)
        (copy / "ledger" / self.log.name).write_bytes(log)
        store = LevelStore(copy)
        try:
            return dict(store.scan(b""))
        finally:
            store.close()


def lost(log: bytes, begin: int, pieces: Callable[[int], bool], piece_bytes: int) -> bytes:
    """Return `log` with the disk units selected by `pieces` zeroed. Units are numbered from offset
    `begin`.
    """
    found = bytearray(log)
    at, number = begin, 0
    while at < len(log):
        end = min(at - at % piece_bytes + piece_bytes, len(log))
        if pieces(number):
            found[at:end] = bytes(end - at)
        at, number = end, number + 1
    return bytes(found)


@pytest.mark.parametrize("rows", [1, 4, 50], ids=["small", "several pages", "several blocks"])
def test_the_write_under_way_is_left_out_whichever_of_its_pages_are_zeros(
    tmp_path: Path, rows: int
) -> None:
    cut = Cut(tmp_path / "data", rows_of(999, rows))
    drawn = random.Random(rows)
    tails = [
        bytes(len(cut.whole) - cut.begin),
        lost(cut.whole, cut.begin, lambda n: n > 0, 4096)[cut.begin :],
        lost(cut.whole, cut.begin, lambda n: n == 0, 4096)[cut.begin :],
    ]
    tails += [
        lost(cut.whole, cut.begin, lambda n: n == 0 or drawn.random() < 0.5, size)[cut.begin :]
        for size in (SECTOR_BYTES, 4096)
        for _ in range(3)
    ]
    for tail in tails:
        if tail != cut.whole[cut.begin :]:
            assert cut.opened(cut.whole[: cut.begin] + tail) == cut.rows


def test_the_write_under_way_is_left_out_wherever_it_ends(tmp_path: Path) -> None:
    cut = Cut(tmp_path / "data", rows_of(999, 20))
    drawn = random.Random(1)
    ends = [drawn.randrange(cut.begin, len(cut.whole)) for _ in range(15)]
    for end in [cut.begin, cut.begin + 1, cut.begin + 7, *ends, len(cut.whole) - 1]:
        assert cut.opened(cut.whole[:end]) == cut.rows


def test_a_database_goes_on_after_a_power_cut_and_after_the_next(tmp_path: Path) -> None:
    expected: dict[bytes, bytes | None] = {}
    for life in range(4):
        store = LevelStore(tmp_path)
        assert dict(store.scan(b"")) == expected
        store.write([rows_of(life)])
        expected |= rows_of(life)
        [log] = (tmp_path / "ledger").glob("*.log")
        begin = log.stat().st_size
        store.write([rows_of(100 + life)])
        store.close()
        log.write_bytes(lost(log.read_bytes(), begin, lambda n: n > 0, SECTOR_BYTES))


def test_whatever_write_a_power_cut_tears_it_alone_is_missing(tmp_path: Path) -> None:
    cut = Cut(tmp_path / "data", rows_of(999))
    for seed in range(25):
        cut.log.write_bytes(cut.whole)
        tear(cut.log, seed)
        assert cut.opened(cut.log.read_bytes()) == cut.rows | rows_of(999)


def test_zeros_in_what_was_acknowledged_are_damage(tmp_path: Path) -> None:
    """LevelDB skips a record with a zeroed header, along with the rest of its log block."""
    cut = Cut(tmp_path / "data", rows_of(999))
    log = bytearray(cut.whole)
    for at in range(0, cut.begin - SECTOR_BYTES, 7 * SECTOR_BYTES):
        held = log[at : at + SECTOR_BYTES]
        log[at : at + SECTOR_BYTES] = bytes(SECTOR_BYTES)
        with pytest.raises(OperationalError, match="files are damaged"):
            cut.opened(bytes(log))
        log[at : at + SECTOR_BYTES] = held


def heads(log: bytes) -> list[int]:
    """Return the offset of each record in an intact log."""
    found, at = [], 0
    while at + 7 <= len(log):
        if BLOCK_BYTES - at % BLOCK_BYTES < 7:
            at += BLOCK_BYTES - at % BLOCK_BYTES
            continue
        found.append(at)
        at += 7 + int.from_bytes(log[at + 4 : at + 6], "little")
    return found


def test_a_changed_length_hides_no_write_behind_it(tmp_path: Path) -> None:
    """LevelDB treats a record that extends past the end of the file as truncated, and silently
    drops the records after it.
    """
    cut = Cut(tmp_path / "data", rows_of(999, 1))
    log = bytearray(cut.whole)
    for at in heads(cut.whole)[:-1]:
        log[at + 5] ^= 0x40
        with pytest.raises(OperationalError, match="files are damaged"):
            cut.opened(bytes(log))
        log[at + 5] ^= 0x40


def test_a_last_write_that_lacks_no_page_was_not_cut_and_is_damage(tmp_path: Path) -> None:
    cut = Cut(tmp_path / "data", rows_of(999))
    log = bytearray(cut.whole)
    for at in (cut.begin, cut.begin + 6, (cut.begin + len(log)) // 2, len(log) - 1):
        log[at] ^= 1
        with pytest.raises(OperationalError, match="files are damaged"):
            cut.opened(bytes(log))
        log[at] ^= 1
    assert cut.opened(bytes(log)) == cut.rows | rows_of(999)


def test_rows_of_zeros_are_not_taken_for_lost_pages(tmp_path: Path) -> None:
    zeros: dict[bytes, bytes | None] = {b"zeros": bytes(90_000)}
    cut = Cut(tmp_path / "data", zeros)
    assert cut.opened(cut.whole) == cut.rows | zeros


def test_a_refused_database_is_left_as_it_is(tmp_path: Path) -> None:
    cut = Cut(tmp_path / "data", rows_of(999))
    cut.log.write_bytes(lost(cut.whole, 0, lambda n: n == 0, SECTOR_BYTES))
    before = {path: path.read_bytes() for path in cut.log.parent.iterdir()}
    with pytest.raises(OperationalError, match="damaged at byte"):
        LevelStore(cut.folder)
    assert {path: path.read_bytes() for path in cut.log.parent.iterdir()} == before


def test_a_log_that_was_only_begun_does_not_excuse_a_hole_in_the_one_before(tmp_path: Path) -> None:
    """A restart creates a new log, and power fails again before the old log is flushed. An empty
    new log proves nothing about the old one, but a non-empty one does.
    """
    cut = Cut(tmp_path / "data", rows_of(999))
    torn = lost(cut.whole, cut.begin, lambda n: n > 0, SECTOR_BYTES)
    newer = cut.log.with_name("000900.log")
    newer.write_bytes(b"")
    assert cut.opened(torn) == cut.rows
    newer.write_bytes(cut.whole)
    with pytest.raises(OperationalError, match="damaged at byte"):
        cut.opened(torn)


def test_a_newer_log_with_a_torn_first_write_does_not_excuse_a_hole_in_the_one_before(tmp_path):
    """Because that write started, the previous write must have been acknowledged."""
    cut = Cut(tmp_path / "data", rows_of(999))
    hole = lost(cut.whole, cut.begin, lambda n: n == 1, SECTOR_BYTES)
    cut.log.with_name("000900.log").write_bytes(cut.whole[: cut.begin // WRITES // 2])
    with pytest.raises(OperationalError, match="damaged at byte"):
        cut.opened(hole)


def test_a_payers_bytes_that_look_like_a_later_write_keep_no_database_closed(tmp_path):
    """A payment id is long enough to hold a log record with a valid checksum, but that record's
    sequence number is not the next one.
    """
    body = bytes([1, 0, 0, 0, 0, 0, 0, 0])
    planted = pack("<IHB", masked_crc(b"\1" + body), len(body), 1) + body
    rows = {b"%d" % n: b"tx" * 100 + planted + b"tx" * 100 for n in range(40)}
    cut = Cut(tmp_path / "data", rows)
    assert cut.opened(cut.whole[:-2_000]) == cut.rows
    assert cut.opened(lost(cut.whole, cut.begin, lambda n: n == 0, 4096)) == cut.rows


# -- the manifest --


def edit(fields: bytes, log: bytes) -> bytes:
    """Encode one record as LevelDB appends it to a manifest."""
    assert len(log) % BLOCK_BYTES + 7 + len(fields) < BLOCK_BYTES
    return pack("<IHB", masked_crc(b"\1" + fields), len(fields), 1) + fields


def test_an_edit_of_the_tables_that_was_cut_is_left_out_as_long_as_its_log_is_there(
    tmp_path: Path,
) -> None:
    """A manifest edit records that a log was flushed to a table. The log is deleted only after the
    edit is durable, so a missing log implies a durable edit.
    """
    cut = Cut(tmp_path / "data", rows_of(999))
    [manifest] = cut.log.parent.glob("MANIFEST-*")
    tables = manifest.read_bytes()
    new_table = b"\2\x64" + b"\7\0\x63\x80\x01" + 2 * (b"\xd8\4" + bytes(range(1, 201)) * 3)
    torn = lost(tables + edit(new_table, tables), len(tables) + 9, lambda n: n > 0, SECTOR_BYTES)
    manifest.write_bytes(torn)
    assert cut.opened(cut.whole) == cut.rows | rows_of(999)
    cut.log.unlink()
    with pytest.raises(OperationalError, match=r"MANIFEST-[0-9]+ is damaged"):
        LevelStore(cut.folder)


def test_the_checksum_is_the_one_of_the_standard() -> None:
    unmasked = masked_crc(b"123456789") - 0xA282EAD8 & 0xFFFFFFFF
    assert (unmasked >> 17 | unmasked << 15) & 0xFFFFFFFF == 0xE3069283
