"""Tests retries, bounds and clean-up of level 5's instructions.

Each rejection reason is covered by the scenes in `tests/vectors/levels/instructions.py`.
"""

import pytest
from msgspec.structs import replace

from tallystick.contracts.aml.rule_outcome import REJECT, REPORT
from tallystick.contracts.deadlines import id_reservation_ms
from tallystick.contracts.protocol_levels import NEWEST
from tallystick.contracts.state import ASSET, asset_key
from tallystick.network.proofs.pending_records import pending_key
from tallystick.network.wire import bounds
from tallystick.network.wire.transactions import Change, Instruction, NewAsset, NewLimit, Redeem
from tallystick.network.wire.transactions.instructions import ResolveAction
from tests.ledger_actions import NO_CHANGE, limit_row
from tests.vectors.levels.controls import HELD, REVIEW
from tests.vectors.levels.history_builder import ALDER, GOVERNOR, HOUR_MS
from tests.vectors.levels.instructions import (
    AUTHORIZED,
    CAPTURE,
    COMMITTED,
    MAY_HOLD,
    RELEASE,
    VOID,
)
from tests.vectors.levels.scenario import DAY_MS, FUNDS_MINOR, Scenario


def assert_retries_are_refused(s: Scenario, original: Instruction) -> None:
    """Send the instruction's id again, with a new deadline and as every other kind of payment."""
    terms = {
        name: getattr(original, name) for name in ("id", "legs", "request", "capturer", "options")
    }
    s.expect(
        (s.sign(Instruction, s.alice, settle_by_ms=s.now_ms + DAY_MS, **terms), "ID_TAKEN"),
        (s.transfer(s.alice, s.bob, 100, id=original.id), "ID_TAKEN"),
        (s.payment(s.alice, s.bob, 100, id=original.id), "ID_TAKEN"),
    )


@pytest.mark.parametrize("days", [0, 3, 29])
@pytest.mark.parametrize("waits", [AUTHORIZED, COMMITTED, HELD])
@pytest.mark.parametrize("level", [5, 9, NEWEST])
def test_retry_at_any_step_pays_once(level: int, waits: str, days: int) -> None:
    s = Scenario(level)
    s.pending_ms = 30 * DAY_MS
    terms = 1, [s.leg(s.alice, s.bob, 100), s.leg(s.bob, s.alice, 1, "JPY")], s.now_ms + 30 * DAY_MS
    original = {
        AUTHORIZED: s.authorize(s.alice, s.bob, 100),
        COMMITTED: s.commit(s.alice, *terms),
        HELD: s.split(s.alice, (s.bob, 100), options=MAY_HOLD),
    }[waits]
    complete, repeat_code = {
        AUTHORIZED: (lambda: s.resolve(s.bob, original, CAPTURE), "ALREADY_CAPTURED"),
        COMMITTED: (lambda: s.commit(s.bob, *terms), "DEAL_SETTLED"),
        HELD: (lambda: s.resolve(s.reviewer, original, RELEASE), "NOT_PENDING"),
    }[waits]
    restrictions = [s.restrict(s.alder, s.alice, REVIEW)] if waits == HELD else []
    s.expect(*restrictions, (original, waits))
    s.skip_to(s.now_ms + days * DAY_MS)
    assert_retries_are_refused(s, original)
    ended_ms = s.now_ms
    s.expect(complete(), (complete(), repeat_code))
    assert_retries_are_refused(s, original)
    s.skip_to(ended_ms + id_reservation_ms(s.builder.ledger.genesis.parameters))
    assert_retries_are_refused(s, original)
    assert s.run(complete()) in ([repeat_code], ["NOT_PENDING"])
    assert (s.balance(s.bob), s.reserved(s.alice)) == (FUNDS_MINOR + 100, 0)


def test_retry_of_a_settled_transfer_pays_nothing() -> None:
    s = Scenario(NEWEST)
    paid_ms = s.now_ms
    s.expect(original := s.transfer(s.alice, s.bob, 100))
    for elapsed_ms in (HOUR_MS, id_reservation_ms(s.builder.ledger.genesis.parameters) - HOUR_MS):
        s.skip_to(paid_ms + elapsed_ms)
        s.expect((s.transfer(s.alice, s.bob, 100, id=original.id), "ID_TAKEN"))
    assert s.balance(s.bob) == FUNDS_MINOR + 100


def test_settled_deal_cannot_match_again_before_deadline() -> None:
    s = Scenario(5)
    terms = 1, [s.leg(s.alice, s.bob, 100), s.leg(s.bob, s.alice, 1, "JPY")], s.now_ms + 9 * DAY_MS
    sides = s.commit(s.alice, *terms), s.commit(s.bob, *terms)
    s.expect((sides[0], COMMITTED), sides[1])
    s.skip_to(terms[2] - 60_000)
    s.sweep()
    s.skip_to(terms[2])
    s.expect(*((s.commit(side.account, *terms, id=side.id), "DEAL_SETTLED") for side in sides))


def test_authorization_is_capturable_until_deadline() -> None:
    s = Scenario(5)
    in_time, late = s.authorize(s.alice, s.bob, 5), s.authorize(s.alice, s.bob, 6)
    s.expect((in_time, AUTHORIZED), (late, AUTHORIZED))
    s.skip_to(late.settle_by_ms)
    s.expect(s.resolve(s.bob, in_time, CAPTURE))
    s.skip_to(late.settle_by_ms + 1)
    s.expect((s.resolve(s.bob, late, CAPTURE), "AUTHORIZATION_EXPIRED"))


def test_instruction_stays_pending_after_ordering_deadline() -> None:
    s = Scenario(5)
    s.expect((authorized := s.authorize(s.alice, s.bob, 5), AUTHORIZED))
    s.skip_to(authorized.valid_until_ms + HOUR_MS)
    for _ in range(4):
        s.expect()
    assert s.final_label(authorized) is None


@pytest.mark.parametrize("voids", [0, 30, 64])
def test_expiry_respects_block_limit_and_removes_records(voids: int) -> None:
    s = Scenario(5)
    limit, deadline_ms = (
        s.builder.ledger.genesis.parameters.block_transactions_max,
        s.now_ms + 60_000,
    )
    authorizations = [
        s.authorize(s.alice, s.bob, 1, settle_by_ms=deadline_ms) for _ in range(2 * limit)
    ]
    for offset in (0, limit):
        s.expect(
            *(
                (authorization, AUTHORIZED)
                for authorization in authorizations[offset : offset + limit]
            )
        )
    s.skip_to(deadline_ms + 60_000)
    s.expect(*(s.resolve(s.bob, authorization, VOID) for authorization in authorizations[:voids]))
    assert len(s.builder.result.resolved_payments) == voids + -(-(limit - voids) // 4) <= limit
    while len(s.ended) < len(authorizations):
        s.expect()
        assert 0 < len(s.outcomes) <= limit // 4
    s.skip_to(s.now_ms + 2 * DAY_MS)
    s.sweep()
    s.expect(s.transfer(s.alice, s.bob, FUNDS_MINOR))
    assert not [
        key for key in s.builder.ledger.records if key.startswith((b"due", b"pend", b"controls/"))
    ]


def test_pending_payments_are_limited_per_account(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(bounds, "WAITING_MAX", 2)
    s = Scenario(5)
    codes = s.run(*(s.authorize(s.alice, s.bob, 1) for _ in range(3)))
    assert codes == [AUTHORIZED, AUTHORIZED, "TOO_MANY_WAITING"]


def test_only_64_most_severe_findings_are_kept() -> None:
    s, codes = Scenario(5), [f"AS{index:02}" for index in range(bounds.LEGS_MAX)]
    for code_batch in (codes[index : index + 4] for index in range(0, len(codes), 4)):
        assets = tuple(NewAsset(code, GOVERNOR, 100) for code in code_batch)
        limits = tuple(
            NewLimit(rule, code, 2, 9, 0, bytes(32)) for rule in (1, 4) for code in code_batch
        )
        s.expect(s.sign(Change, s.governor, **(NO_CHANGE | {"assets": assets, "limits": limits})))
    rows = [limit_row("sent_amount", 0, action=REPORT)] * bounds.LIMIT_ROWS_MAX
    s.expect(
        *(s.issue(s.alice, 5, code) for code in codes),
        *(s.set_limits(s.compliance, *rows, asset=code) for code in codes),
        s.set_limits(s.alder, replace(rows[0], action=REJECT), for_bank=True, asset=codes[-1]),
    )
    s.expect((s.split(s.alice, *((s.bob, 1, code) for code in codes)), "DECLINED"))
    assert (len(s.findings()), max(finding.outcome for finding in s.findings())) == (64, REJECT)


def test_pending_record_hides_first_approval() -> None:
    s = Scenario(5)
    held = s.split(s.alice, (s.bob, 500), options=1)
    s.expect(s.appoint(two_above=100), s.restrict(s.alder, s.alice, REVIEW), (held, HELD))
    key = pending_key(ALDER, s.alice, held.id)
    record_before = s.record(key)
    s.expect(s.resolve(s.reviewer, held, ResolveAction.RELEASE))
    assert record_before is not None
    assert (s.record(key), s.final_label(held)) == (record_before, None)
    s.expect(s.resolve(s.deputy, held, ResolveAction.RELEASE))
    assert s.final_label(held) == "SETTLED"


def test_redemption_lowers_supply() -> None:
    s = Scenario(5)
    s.expect(s.issue(s.central, 70), s.sign(Redeem, s.central, asset="EUR", amount_minor=50))
    asset = s.read_record(ASSET, asset_key("EUR"))
    assert asset is not None
    assert (asset.supply_minor, s.balance(s.central)) == (3 * FUNDS_MINOR + 20, 20)
