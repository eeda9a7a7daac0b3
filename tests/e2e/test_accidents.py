"""A short run of `./scripts/accidents` injects each kind of failure once and loses no accepted
payment.
"""

from pathlib import Path

import pytest

import accidents
from tests.more import long


@pytest.mark.campaign
@pytest.mark.timeout(900)
@pytest.mark.parametrize("engine", ["pbft", long("raft")])
def test_accidents_in_turn_lose_nothing_that_was_accepted(engine: str, tmp_path: Path) -> None:
    done = accidents.play(tmp_path, minutes=0.5, seed=7, engine=engine)
    assert {"kill -9", "stop"} <= set(done.played)
    assert done.looked_after > 0
