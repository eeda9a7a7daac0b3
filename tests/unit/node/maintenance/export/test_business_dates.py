"""Tests the business date of a last netting that takes several blocks."""

from pathlib import Path

import pyarrow.parquet as pq

from tallystick.network.wire.transactions.queues import date_of
from tests.unit.node.maintenance.export.histories import FIRST, Source, certified, export, upgrade
from tests.vectors.levels.play import Play
from tests.vectors.levels.queues import LARGE, Queueing
from tests.vectors.levels.scenario import DAY_MS
from tests.vectors.levels.settlement import short_day


def test_every_block_of_the_last_netting_has_the_date_of_its_day(tmp_path: Path) -> None:
    play = Play(1)
    upgrade(play, *range(2, 8))
    s = Queueing(play)
    day = short_day(s, s.now_ms)
    following = short_day(s, day.close_ms, later=1)
    s.expect(s.calendar(s.central, day, following))
    inflow = [s.queue(s.alice, s.bob, LARGE) for _ in range(33)]
    s.run(*inflow, s.queue(s.bob, s.carol, 30 * LARGE))
    s.skip_to(day.close_ms)
    s.expect(s.issue(s.alice, 33 * LARGE))
    s.run()
    s.expect(s.transfer(s.alice, s.bob, 1))
    s.skip_to(s.now_ms + DAY_MS)
    s.run()
    s.run()
    export(tmp_path, Source(certified(play)), FIRST)
    rows = pq.ParquetFile(tmp_path / f"day={FIRST}" / "payments.parquet").read().to_pylist()
    dates = {row["height"]: row["business_date"] for row in rows}
    assert list(dates.values())[-3:] == [date_of(day.date)] * 2 + [date_of(following.date)]
