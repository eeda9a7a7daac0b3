"""Tests for paused payments. The golden scenes cover each kind of payment and the permissions."""

import pytest

from tests.vectors.levels.instructions import AUTHORIZED, CAPTURE
from tests.vectors.levels.pauses import FREEZE, PAUSE, SCENARIOS
from tests.vectors.levels.scenario import Scenario


@pytest.mark.parametrize("scene", SCENARIOS)
def test_scene_passes_on_new_ledger(scene):
    scene(7)


def test_attester_cannot_pause_or_freeze_before_level_7():
    s = Scenario(6)
    s.expect((authorization := s.authorize(s.alice, s.bob, 100), AUTHORIZED))
    s.expect(
        (s.pause(s.attester, authorization, PAUSE), "NOT_APPROVED"),
        (s.restrict(s.attester, s.alice, FREEZE, reference=b"h" * 32), "NOT_PERMITTED"),
        s.resolve(s.bob, authorization, CAPTURE),
    )
