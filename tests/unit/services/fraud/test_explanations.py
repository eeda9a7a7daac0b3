"""Score explanations are sentences that a compliance officer can verify."""

from msgspec.structs import replace

from tallystick.services.database.tables.fraud import Reason
from tallystick.services.fraud.explanations import REASONS_MAX, explain_score
from tallystick.services.fraud.features import NAMES, Features
from tests.unit.services.fraud.trained_models import small_model, training_examples

BASELINE = replace(Features(*[0] * len(NAMES)), payer_days=90, payee_days=90, payee_known_days=30)


def build_weights(**overrides: float) -> list[float]:
    return [overrides.get(name, 0.0) for name in NAMES]


def test_strongest_reason_is_first_and_shows_usual_value() -> None:
    features = replace(
        BASELINE, new_payees_hour=11, payee_known_days=-1, new_payees_month=5, amount_of_usual=750
    )
    assert explain_score(
        features, build_weights(amount_of_usual=1, new_payees_hour=2, new_payees_month=0.5)
    ) == (
        Reason("12 new payees within an hour; usually 1 a week"),
        Reason("the amount is 7 times the payer's average payment"),
    )


def test_feature_with_negative_weight_is_not_listed_as_reason() -> None:
    features = replace(BASELINE, just_below_day=5, payers_day=8)
    assert explain_score(features, build_weights(just_below_day=1, payers_day=-1)) == (
        Reason("5 payments at or just below the per-payment limit within 24 hours"),
    )


def test_high_scores_have_one_to_five_distinct_reasons() -> None:
    for example in training_examples(50):
        if example.is_fraud and small_model().score(example.features) >= 7_500:
            reasons = explain_score(
                example.features, small_model().feature_contributions(example.features)
            )
            assert 1 <= len(reasons) <= REASONS_MAX
            assert len(set(reasons)) == len(reasons)
            assert not any("-1" in reason.text for reason in reasons)


def test_reasons_about_payee_are_marked() -> None:
    features = replace(BASELINE, payee_payers_day=7, payee_passed_on=90, payee_days=1, payers_day=3)
    reasons = explain_score(
        features, build_weights(payee_payers_day=4, payee_passed_on=3, payee_days=2, payers_day=1)
    )
    assert [reason.is_of_payee for reason in reasons] == [True, True, True, False]
