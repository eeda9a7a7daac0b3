"""Banks take turns in the expiry index from level 7."""

import pytest

from tests.vectors.levels.history_builder import HOUR_MS
from tests.vectors.levels.instructions import AUTHORIZED, VOID
from tests.vectors.levels.scenario import DAY_MS, Scenario


def open_authorizations(s, payer, count, deadline_ms):
    authorizations = [
        s.authorize(payer, s.carol, 1, settle_by_ms=deadline_ms) for _ in range(count)
    ]
    for offset in range(0, count, 60):
        s.expect(*((authorization, AUTHORIZED) for authorization in authorizations[offset:][:60]))
    return authorizations


def list_index_keys(s):
    return [key for key in s.builder.ledger.records if key.startswith((b"due", b"pending/"))]


@pytest.mark.parametrize(("level", "blocks"), [(6, 8), (7, 1)])
def test_backlog_at_one_bank_does_not_delay_expiry_at_other_banks(level, blocks):
    s = Scenario(level)
    deadline_ms = s.now_ms + HOUR_MS
    open_authorizations(s, s.alice, 120, deadline_ms)
    (other,) = open_authorizations(s, s.bob, 1, deadline_ms + 600_000)
    s.skip_to(deadline_ms + HOUR_MS)
    first_height = s.builder.ledger.height
    while s.final_label(other) is None:
        s.run()
    assert s.builder.ledger.height - first_height == blocks


def test_expiry_index_empties_across_upgrade():
    s = Scenario(6)
    deadline_ms = s.now_ms + HOUR_MS
    authorizations = open_authorizations(s, s.alice, 20, deadline_ms)
    s.upgrade()
    authorizations += open_authorizations(s, s.alice, 40, deadline_ms)
    authorizations += open_authorizations(s, s.bob, 20, deadline_ms + 120_000)
    s.expect(*(s.resolve(s.carol, authorization, VOID) for authorization in authorizations[::7]))
    s.skip_to(deadline_ms + HOUR_MS)
    s.sweep()
    assert set(map(s.final_label, authorizations)) == {"VOIDED", "AUTHORIZATION_EXPIRED"}
    s.skip_to(s.now_ms + DAY_MS)
    s.sweep()
    assert list_index_keys(s) == []
