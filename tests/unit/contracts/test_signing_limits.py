"""Tests for signing limits and delegated roles, beyond the golden scenes that they also run."""

import random
from collections.abc import Callable

import pytest
from msgspec.structs import replace

from tallystick.network.proofs.signing_limits import find_signing_limit_error, signing_limits_key
from tallystick.network.wire.transactions import SigningLimit
from tests.vectors.levels.delegation import NEEDS_TWO, SCENARIOS, CustodyScenario, signed_alone
from tests.vectors.levels.history_builder import HOUR_MS, HistoryBuilder
from tests.vectors.levels.scenario import DAY_MS

PER_PAYMENT, PER_DAY = 100, 400


@pytest.fixture
def scenario() -> CustodyScenario:
    """Return a ledger on which two of alice's keys must sign, or one within the limits."""
    s = CustodyScenario(7)
    s.expect(s.share(s.alice, 72, 73))
    s.expect(s.allow(s.alice, EUR=(PER_PAYMENT, PER_DAY)))
    return s


@pytest.mark.parametrize("scene", SCENARIOS)
def test_signing_limit_scenario_passes_on_new_ledger(
    scene: Callable[[HistoryBuilder], None],
) -> None:
    scene(HistoryBuilder(7))


@pytest.mark.parametrize("role", ["account-opener", "issuer", "credential-signer"])
def test_delegated_role_is_unknown_at_level_6(role: str) -> None:
    s = CustodyScenario(6)
    s.expect((s.assign_bank_role(s.alder, role, s.savings), "UNKNOWN_ROLE"))


def test_copy_with_stripped_signature_does_not_block_payment(scenario: CustodyScenario) -> None:
    payment = scenario.transfer(scenario.alice, scenario.bob, PER_PAYMENT + 1)
    scenario.expect((signed_alone(payment), NEEDS_TWO))
    scenario.expect(payment, scenario.transfer(scenario.alice, scenario.bob, 1))
    assert scenario.used_minor(scenario.alice) == 0


def test_key_of_another_account_cannot_use_the_limits(scenario: CustodyScenario) -> None:
    payment = scenario.transfer(scenario.bob, scenario.carol, 1)
    scenario.expect((replace(payment, account=scenario.alice), NEEDS_TWO))


def test_root_account_with_two_keys_can_recover_the_account(scenario: CustodyScenario) -> None:
    s = scenario
    recovery = s.share(s.alice, 74, 75, by=s.alder)
    assert len(recovery.witnesses) == 2
    s.expect(recovery)
    s.expect(signed_alone(s.transfer(s.alice, s.bob, PER_PAYMENT)))


@pytest.mark.parametrize(
    ("limits", "message"),
    [
        ((("JPY", 1, 1), ("EUR", 1, 1)), "sorted by asset"),
        ((("EUR", 1, 1), ("EUR", 2, 2)), "no duplicates"),
        ((("EUR", 2, 1),), "must not exceed"),
    ],
)
def test_inconsistent_limits_are_refused(
    scenario: CustodyScenario, limits: tuple[tuple[str, int, int], ...], message: str
) -> None:
    change = replace(
        scenario.allow(scenario.alice), limits=tuple(SigningLimit(*limit) for limit in limits)
    )
    assert message in (change.find_field_error() or "")


@pytest.mark.parametrize("seed", range(3))
def test_single_key_cannot_pay_more_than_signing_limits(
    scenario: CustodyScenario, seed: int
) -> None:
    s, rng = scenario, random.Random(seed)
    builders = (
        s.transfer,
        s.payment,
        s.authorize,
        s.queue,
        lambda payer, payee, amount: s.split(payer, (payee, amount - 1), (s.carol, 1)),
    )
    accepted: list[tuple[int, int]] = []
    for _ in range(80):
        amount = rng.randint(2, PER_PAYMENT + 20)
        debit = signed_alone(rng.choice(builders)(s.alice, s.bob, amount), rng.randrange(2))
        predicted_error = find_signing_limit_error(
            s.record(signing_limits_key(s.alice)), debit, now_ms := s.now_ms
        )
        (label,) = s.run(debit)
        assert (label == NEEDS_TWO) == (predicted_error is not None)
        day_total, padded_total = (
            amount + sum(earlier for time_ms, earlier in accepted if now_ms - time_ms <= span_ms)
            for span_ms in (DAY_MS, DAY_MS + HOUR_MS)
        )
        if label == NEEDS_TWO:
            assert amount > PER_PAYMENT or padded_total > PER_DAY
        else:
            assert amount <= PER_PAYMENT
            assert day_total <= PER_DAY
            accepted.append((now_ms, amount))
        s.skip_to(s.now_ms + rng.choice((0, 0, HOUR_MS // 2, 7 * HOUR_MS)))
    assert 10 < len(accepted) < 70
