"""An export has every finding on incoming payments, not only those that the state keeps."""

from pathlib import Path

import pyarrow.parquet as pq

from tallystick.contracts.aml.rule_outcome import REPORT
from tallystick.node.maintenance.export.tables import day_of
from tests.ledger_actions import row
from tests.unit.node.maintenance.export.histories import Source, certified, export, upgrade
from tests.vectors.levels.play import Play
from tests.vectors.levels.scenario import DAY_MS, Scenario


def test_every_finding_of_a_busy_payee_is_exported(tmp_path: Path) -> None:
    play, amounts = Play(1), range(1, 21)
    upgrade(play, 2, 3, 4)
    s = Scenario(play)
    s.expect(s.limits(s.birch, row("received_amount", 0, action=REPORT), for_bank=True))
    s.expect(*(s.transfer(s.alice, s.bob, each) for each in amounts))
    day = day_of(play.time_ms)
    play.wait(DAY_MS)
    play.block()
    export(tmp_path, Source(certified(play)), day)
    table = pq.read_table(tmp_path / f"day={day}" / "findings.parquet")
    found = [(each["side"], each["observed"]) for each in table.to_pylist()]
    assert found == [("payee", each) for each in amounts]
