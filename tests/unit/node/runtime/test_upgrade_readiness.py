"""Tests that a validator signs readiness for the next protocol level, and never signs two
conflicting statements.
"""

from pathlib import Path

import msgspec
import pytest

from tallystick.contracts.deadlines import READY_MS_MAX
from tallystick.contracts.protocol_levels import LEVELS, level_digest
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.keys import verify_vote
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.vote_signing import ready_message
from tallystick.node.runtime.upgrade_readiness import FILE, ReadinessSigner, ReadinessStatement
from tests.sim.crypto import Signer
from tests.unit.node.core.raising import Levels


class Truly(Signer):
    """A signer that produces real signatures, which the contracts can verify."""

    def sign(self, message: bytes) -> bytes:
        return self.keys.sign_for_the_ledger(self.node, message)


def readiness(lab: Levels, folder: Path, node: int = 1) -> ReadinessSigner:
    return ReadinessSigner(Truly(lab.box(node).node, lab.keys), lab.core(node).ledger, folder)


def test_the_word_is_what_a_raise_carries(tmp_path: Path) -> None:
    lab = Levels()
    ledger = lab.core(1).ledger
    word = readiness(lab, tmp_path).ready_for(2)
    said = ready_message(ledger.chain, 0, 2, level_digest(LEVELS[2]), word.until_ms)
    assert (word.member, word.until_ms) == (1, ledger.time_ms + READY_MS_MAX)
    assert verify_vote(lab.keys.public[1], said, word.signature)


def test_only_the_next_level_and_only_one_that_this_release_knows(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    lab = Levels()
    assert lab.answered(lab.submit(0, lab.raises())) is not None
    lab.pass_time(1_000)
    for later in [level for level in LEVELS if level > 2]:
        monkeypatch.delitem(LEVELS, later)
    for level, sentence in ((2, "the next level is 3"), (3, "install a newer release")):
        with pytest.raises(Refused, match=sentence) as refused:
            readiness(lab, tmp_path).ready_for(level)
        assert refused.value.reason is RejectReason.WRONG_LEVEL


def test_another_release_does_not_contradict_the_word_that_still_counts(tmp_path: Path) -> None:
    lab = Levels()
    ledger = lab.core(1).ledger
    other = ReadinessStatement(2, "77" * 32, ledger.time_ms + 30_000)
    (tmp_path / FILE).write_bytes(msgspec.json.encode(other))
    with pytest.raises(Refused, match="Try again in 1 minutes"):
        readiness(lab, tmp_path).ready_for(2)
    lab.pass_time(32_000)
    assert readiness(lab, tmp_path).ready_for(2).member == 1
    # repeating the same statement is allowed
    assert readiness(lab, tmp_path).ready_for(2).member == 1
