"""The disk benchmark counts only the rows that a database still holds."""

from contextlib import closing
from random import Random

import plyvel

from benches.disk import measure_live_bytes


def test_deleted_and_overwritten_rows_are_not_counted(tmp_path):
    rng = Random(1)
    with closing(plyvel.DB(str(tmp_path), create_if_missing=True)) as database:
        for number in range(100):
            database.put(b"pending-%d" % number, rng.randbytes(1_000))
            database.delete(b"pending-%d" % number)
            database.put(b"head", rng.randbytes(1_000))
        database.compact_range()  # writes a table that still has every version
    assert sum(path.stat().st_size for path in tmp_path.glob("*.ldb")) > 200_000

    assert 1_000 < measure_live_bytes(tmp_path) < 1_500
