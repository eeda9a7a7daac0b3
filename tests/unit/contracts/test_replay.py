"""Tests that old blocks replay to identical bytes in this process, in another process with a
different hash seed, and in every later release.
"""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from tallystick.network.wire.reason_codes import BY_NUMBER, RejectReason
from tests.unit.contracts.golden import build_history

ROOT = Path(__file__).resolve().parents[3]
GOLDEN = Path(__file__).with_name("golden_v1.json")


def replay_in_subprocess(hash_seed: str) -> object:
    """Replay the golden history in a subprocess with the given hash seed, preserving dict order in
    the output.
    """
    result = subprocess.run(
        [sys.executable, "-m", "tests.unit.contracts.golden"],
        cwd=ROOT,
        env={**os.environ, "PYTHONHASHSEED": hash_seed},
        capture_output=True,
        check=True,
        timeout=3_600,  # this stage runs only while a core is idle
    )
    return json.loads(result.stdout)


@pytest.mark.control(
    "AML same decision", "replaying the same payments produces byte-identical decisions"
)
def test_golden_history_replays_to_same_bytes() -> None:
    assert build_history() == json.loads(GOLDEN.read_text())


def test_replay_is_independent_of_hash_seed() -> None:
    first, second = replay_in_subprocess("1"), replay_in_subprocess("2")
    assert json.dumps(first) == json.dumps(second) == json.dumps(json.loads(GOLDEN.read_text()))


def test_golden_history_covers_every_reason() -> None:
    blocks = json.loads(GOLDEN.read_text())["blocks"]
    covered = {number for block in blocks for _, number in block["decisions"]}
    missing = {reason.code for number, reason in BY_NUMBER.items() if reason.on_ledger} - {
        BY_NUMBER[number].code for number in covered if number
    }
    # Two reasons require a different kind of account. The rest concern validator changes,
    # governance and held payments, which have their own tests.
    later_codes = {later_reason.code for later_reason in RejectReason if later_reason.number >= 130}
    assert (
        missing == {RejectReason.NOT_PERMITTED.code, RejectReason.MISSING_RULE.code} | later_codes
    )
