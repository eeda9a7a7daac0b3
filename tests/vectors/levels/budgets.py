"""The scenes of level 7 for released limits and for expiry in turns. Each states its outcomes.

These scenes are frozen with their level. Put new tests in `tests/unit/contracts`.
"""

from tallystick.contracts.aml.rule_outcome import HOLD
from tallystick.network.wire.transactions.controls import Period
from tests.ledger_actions import limit_row
from tests.vectors.levels.controls import HELD
from tests.vectors.levels.history_builder import HOUR_MS, HistoryBuilder
from tests.vectors.levels.instructions import AUTHORIZED, CAPTURE, DENY, MAY_HOLD, VOID
from tests.vectors.levels.scenario import Scenario


def release_limits(play: HistoryBuilder) -> None:
    """Cover a void, a partial capture, a denial and an expiry under a customer's daily limit."""
    s = Scenario(play)
    daily = limit_row("sent_amount", 1_000, Period.DAY, per_customer=True, visible=True)
    voided, captured = s.authorize(s.alice, s.bob, 400), s.authorize(s.savings, s.bob, 300)
    expiring = s.authorize(s.alice, s.bob, 300, settle_by_ms=s.now_ms + HOUR_MS)
    s.expect(
        s.link(s.alder, 0x71, s.alice),
        s.set_limits(s.alder, daily, limit_row("sent_amount", 500, action=HOLD), for_bank=True),
        *((authorization, AUTHORIZED) for authorization in (voided, captured, expiring)),
        s.link(s.alder, 0x71, s.savings),
        (s.transfer(s.alice, s.bob, 1), "LIMIT_EXCEEDED"),
    )
    denied = s.split(s.alice, (s.bob, 600), options=MAY_HOLD)
    s.expect(
        s.resolve(s.bob, voided, VOID),
        s.resolve(s.bob, captured, CAPTURE, 100),
        (denied, HELD),
        (s.transfer(s.alice, s.bob, 1), "LIMIT_EXCEEDED"),
        s.resolve(s.reviewer, denied, DENY),
    )
    s.skip_to(s.now_ms + 2 * HOUR_MS)
    s.sweep()
    s.expect(
        s.transfer(s.alice, s.bob, 500),
        s.transfer(s.savings, s.bob, 400),
        (s.transfer(s.alice, s.bob, 1), "LIMIT_EXCEEDED"),
        s.set_limits(s.alder, for_bank=True),
    )


def expire_in_turns(play: HistoryBuilder) -> None:
    """Cover one bank's expiry behind more of another bank's than a block can end."""
    s = Scenario(play)
    deadline = {"settle_by_ms": s.now_ms + HOUR_MS}
    authorizations = [s.authorize(s.alice, s.carol, 1, **deadline) for _ in range(20)]
    authorizations.append(s.authorize(s.bob, s.alice, 1, **deadline))
    s.expect(*((authorization, AUTHORIZED) for authorization in authorizations))
    s.skip_to(s.now_ms + 2 * HOUR_MS)
    s.sweep()
    assert {s.final_label(authorization) for authorization in authorizations} == {
        "AUTHORIZATION_EXPIRED"
    }


SCENES = (release_limits, expire_in_turns)
