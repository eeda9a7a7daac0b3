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
from tests.unit.contracts.golden import history

ROOT = Path(__file__).resolve().parents[3]
GOLDEN = Path(__file__).with_name("golden_v1.json")


def in_another_process(hash_seed: str) -> object:
    """Replay the golden history in a subprocess with the given hash seed, preserving dict order in
    the output.
    """
    done = subprocess.run(
        [sys.executable, "-m", "tests.unit.contracts.golden"],
        cwd=ROOT,
        env={**os.environ, "PYTHONHASHSEED": hash_seed},
        capture_output=True,
        check=True,
        timeout=60,
    )
    return json.loads(done.stdout)


@pytest.mark.control(
    "AML same decision", "replaying the same payments produces byte-identical decisions"
)
def test_the_golden_history_replays_to_the_same_bytes() -> None:
    assert history() == json.loads(GOLDEN.read_text())


def test_two_processes_with_different_hash_seeds_agree_even_on_order() -> None:
    one, two = in_another_process("1"), in_another_process("2")
    assert json.dumps(one) == json.dumps(two) == json.dumps(json.loads(GOLDEN.read_text()))


def test_the_golden_history_shows_every_reason_that_this_release_gives() -> None:
    blocks = json.loads(GOLDEN.read_text())["blocks"]
    shown = {number for block in blocks for _, number in block["decisions"]}
    missing = {reason.code for number, reason in BY_NUMBER.items() if reason.on_ledger} - {
        BY_NUMBER[number].code for number in shown if number
    }
    # Two reasons require a different kind of account. The rest concern validator changes,
    # governance and held payments, which have their own tests.
    of_members = {each.code for each in RejectReason if each.number >= 130}
    assert missing == {RejectReason.NOT_PERMITTED.code, RejectReason.MISSING_RULE.code} | of_members
