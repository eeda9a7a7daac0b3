"""An export has every finding on incoming payments, not only those that the state keeps."""

from pathlib import Path

import pyarrow.parquet as pq

from tallystick.contracts.aml.rule_outcome import REPORT
from tallystick.node.maintenance.export.tables import utc_date
from tests.ledger_actions import limit_row
from tests.unit.node.maintenance.export.histories import (
    MemoryBlockSource,
    certify_blocks,
    run_export,
    upgrade_to,
)
from tests.vectors.levels.history_builder import HistoryBuilder
from tests.vectors.levels.scenario import DAY_MS, Scenario


def test_all_payee_findings_are_exported(tmp_path: Path) -> None:
    play, amounts = HistoryBuilder(1), range(1, 21)
    upgrade_to(play, 2, 3, 4)
    s = Scenario(play)
    s.expect(s.set_limits(s.birch, limit_row("received_amount", 0, action=REPORT), for_bank=True))
    s.expect(*(s.transfer(s.alice, s.bob, amount) for amount in amounts))
    day = utc_date(play.time_ms)
    play.advance_time(DAY_MS)
    play.block()
    run_export(tmp_path, MemoryBlockSource(certify_blocks(play)), day)
    table = pq.read_table(tmp_path / f"day={day}" / "findings.parquet")
    findings = [(finding["side"], finding["observed"]) for finding in table.to_pylist()]
    assert findings == [("payee", amount) for amount in amounts]
