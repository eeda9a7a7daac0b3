"""The benchmark of screened payments runs at a small scale, and no clean payment is declined."""

import json

import pytest

from benches import screened

pytestmark = pytest.mark.allow_lag


def test_concurrent_clean_payments_all_settle(tmp_path):
    report = tmp_path / "report.json"
    sizes = ["--payers", "20", "--payments", "200", "--rounds", "1", "--names", "200"]
    assert screened.main([*sizes, "--json", str(report)]) == 0
    result = json.loads(report.read_text())
    assert [result[mode]["declined"] for mode in screened.MODES] == [0, 0]
    assert result["ratio"] > 0
    assert result["screened"]["cpu_ms"]["bank-a fraud"] > 0
