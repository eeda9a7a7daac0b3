"""Findings that share a rule number get distinct labels."""

from tallystick.common.time_units import DAY_S
from tallystick.network.proofs.aml_findings import Finding2, label_findings


def test_labels_include_period_and_repeat_count() -> None:
    rules = (
        (4, DAY_S),
        (151, 3_600),
        (151, DAY_S),
        (151, 31 * DAY_S),
        (151, DAY_S),
        (201, 0),
        (201, 0),
    )
    findings = [Finding2(rule, 1, 0, 0, window_s, 0, 0, 0) for rule, window_s in rules]
    assert label_findings(findings) == [
        "R04",
        "R151/1h",
        "R151/24h",
        "R151/31d",
        "R151/24h#2",
        "R201",
        "R201#2",
    ]
