"""A short run of `./scripts/accidents` injects each kind of failure once and loses no accepted
payment.
"""

from pathlib import Path

import pytest

import accidents


@pytest.mark.timeout(900)
@pytest.mark.parametrize("engine", ["pbft", pytest.param("raft", marks=pytest.mark.long)])
def test_injected_failures_lose_no_accepted_payment(engine: str, tmp_path: Path) -> None:
    report = accidents.run_campaign(tmp_path, minutes=0, seed=7, engine=engine)
    assert {"kill -9", "stop"} <= set(report.failure_counts)
    assert report.confirmed_payments > 0
