"""Score explanations are sentences that a compliance officer can verify."""

from msgspec.structs import replace

from tallystick.services.books.store.fraud_tables import Reason
from tallystick.services.fraud.explanations import REASONS_MAX, reasons_for
from tallystick.services.fraud.features import NAMES, Features
from tests.unit.services.fraud.made import examples, model

QUIET = replace(Features(*[0] * len(NAMES)), payer_days=90, payee_days=90, payee_known_days=30)


def weights(**wanted: float) -> list[float]:
    return [wanted.get(name, 0.0) for name in NAMES]


def test_the_strongest_reason_comes_first_with_what_is_usual_beside_it() -> None:
    seen = replace(
        QUIET, new_payees_hour=11, payee_known_days=-1, new_payees_month=5, amount_of_usual=750
    )
    assert reasons_for(seen, weights(amount_of_usual=1, new_payees_hour=2, new_payees_month=0.5)) == (
        Reason("12 new payees within an hour; usually 1 a week"),
        Reason("the amount is 7 times the payer's average payment"),
    )  # fmt: skip


def test_what_speaks_against_fraud_is_no_reason() -> None:
    seen = replace(QUIET, just_below_day=5, payers_day=8)
    assert reasons_for(seen, weights(just_below_day=1, payers_day=-1)) == (
        Reason("5 payments at or just below the per-payment limit within 24 hours"),
    )


def test_every_payment_that_a_model_finds_odd_has_reasons_and_no_more_than_five() -> None:
    for each in examples(50):
        if each.is_fraud and model().score(each.features) >= 7_500:
            found = reasons_for(each.features, model().weights(each.features))
            assert 1 <= len(found) <= REASONS_MAX
            assert len(set(found)) == len(found)
            assert not any("-1" in each.text for each in found)


def test_what_tells_of_the_payees_dealings_with_others_is_marked() -> None:
    seen = replace(QUIET, payee_payers_day=7, payee_passed_on=90, payee_days=1, payers_day=3)
    found = reasons_for(
        seen, weights(payee_payers_day=4, payee_passed_on=3, payee_days=2, payers_day=1)
    )
    assert [each.is_of_payee for each in found] == [True, True, True, False]
