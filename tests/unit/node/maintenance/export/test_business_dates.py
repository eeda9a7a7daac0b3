"""Tests the business date of a last netting that takes several blocks."""

from pathlib import Path

import pyarrow.parquet as pq

from tallystick.network.wire.transactions.queues import date_from_number
from tests.unit.node.maintenance.export.histories import (
    FIRST,
    MemoryBlockSource,
    certify_blocks,
    run_export,
    upgrade_to,
)
from tests.vectors.levels.history_builder import HistoryBuilder
from tests.vectors.levels.queues import LARGE, QueueScenario
from tests.vectors.levels.scenario import DAY_MS
from tests.vectors.levels.settlement import make_short_day


def test_final_netting_blocks_keep_business_date(tmp_path: Path) -> None:
    play = HistoryBuilder(1)
    upgrade_to(play, *range(2, 8))
    s = QueueScenario(play)
    day = make_short_day(s, s.now_ms)
    next_day = make_short_day(s, day.close_ms, later=1)
    s.expect(s.calendar(s.central, day, next_day))
    inflow = [s.queue(s.alice, s.bob, LARGE) for _ in range(33)]
    s.run(*inflow, s.queue(s.bob, s.carol, 30 * LARGE))
    s.skip_to(day.close_ms)
    s.expect(s.issue(s.alice, 33 * LARGE))
    s.run()
    s.expect(s.transfer(s.alice, s.bob, 1))
    s.skip_to(s.now_ms + DAY_MS)
    s.run()
    s.run()
    run_export(tmp_path, MemoryBlockSource(certify_blocks(play)), FIRST)
    rows = pq.ParquetFile(tmp_path / f"day={FIRST}" / "payments.parquet").read().to_pylist()
    dates = {row["height"]: row["business_date"] for row in rows}
    assert list(dates.values())[-3:] == [date_from_number(day.date)] * 2 + [
        date_from_number(next_day.date)
    ]
