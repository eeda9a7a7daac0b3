"""Tests for paused payments. The golden scenes cover each kind of payment and the permissions."""

import pytest

from tallystick.network.wire.transactions import Ruling, Subject
from tallystick.network.wire.transactions.controls import (
    POSSIBLE_MATCH,
    Assessment,
    RestrictionFlag,
)
from tests.ledger_actions import limit_row
from tests.vectors.levels.controls import HELD
from tests.vectors.levels.instructions import AUTHORIZED, CAPTURE, MAY_HOLD, RELEASE
from tests.vectors.levels.pauses import FREEZE, PAUSE, RESUME, SCENARIOS
from tests.vectors.levels.scenario import Scenario


@pytest.mark.parametrize("scene", SCENARIOS)
def test_pause_scenario_passes_on_new_ledger(scene):
    scene(7)


def test_attester_cannot_pause_or_freeze_before_level_7():
    s = Scenario(6)
    s.expect((authorization := s.authorize(s.alice, s.bob, 100), AUTHORIZED))
    s.expect(
        (s.pause(s.attester, authorization, PAUSE), "NOT_APPROVED"),
        (s.restrict(s.attester, s.alice, FREEZE, reference=b"h" * 32), "NOT_PERMITTED"),
        s.resolve(s.bob, authorization, CAPTURE),
    )


@pytest.mark.parametrize(
    ("level", "network_hit", "is_funded", "label"),
    [
        (6, False, True, "DECLINED"),
        (7, False, True, HELD),
        (7, False, False, "INSUFFICIENT_FUNDS"),
        (7, True, True, "DECLINED"),
        (7, None, True, "DECLINED"),
    ],
)
def test_possible_sanctions_match_is_either_held_or_blocked(level, network_hit, is_funded, label):
    s = Scenario(level)
    s.expect(
        s.assign_role(s.governor, "screening", s.authority),
        s.set_limits(s.compliance, limit_row("screening", 0), tier=s.account(s.alice).tier),
    )
    payment = s.payment(
        s.alice, s.bob, 10 if is_funded else s.account(s.alice).balance(s.asset) + 1
    )
    value = Assessment(screening_hit=True).value | POSSIBLE_MATCH
    s.expect(
        s.attest(s.attester, payment, Subject.ASSESSMENT, value),
        s.assess(s.authority, payment, screening_hit=network_hit),
        (payment, label),
    )
    assert bool(s.read_controls(s.alice).restrictions) is (label != HELD)


@pytest.mark.parametrize("is_split", [False, True])
def test_resume_does_not_bypass_review_ordered_during_pause(is_split):
    s = Scenario(7)
    s.expect(s.set_limits(s.alder, limit_row("screening", 0), holder=s.alice))
    payment = (
        s.split(s.alice, (s.bob, 20), options=MAY_HOLD)
        if is_split
        else s.payment(s.alice, s.bob, 10)
    )
    value = Assessment(screening_hit=True).value | POSSIBLE_MATCH
    s.expect(s.attest(s.attester, payment, Subject.ASSESSMENT, value), (payment, HELD))
    s.expect(s.restrict(s.reviewer, s.alice, RestrictionFlag.REVIEW))
    s.expect(s.pause(s.attester, payment, RESUME))
    assert s.final_label(payment) is None
    s.expect(
        s.resolve(s.reviewer, payment, RELEASE)
        if is_split
        else s.decide(s.reviewer, payment, Ruling.LET_GO)
    )
    assert s.final_label(payment) == "SETTLED"
