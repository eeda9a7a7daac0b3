"""Model evaluation: visibility, attribution of alerts, replay of isolated cases, and reporting of
worse results.
"""

from itertools import product

import pytest
from msgspec.structs import replace

from tallystick.services.fraud.evaluation import (
    alerts_among,
    by_amount,
    by_rules,
    evaluate_ranking,
    ranking_metrics,
)
from tallystick.services.fraud.evaluation_views import (
    BANKS,
    VIEWS,
    examples_seen,
    own_bank,
    supervisor,
)
from tallystick.services.fraud.model_builder import TREES_DAYS_MIN, trees_of
from tallystick.services.fraud.model_card import format_results
from tallystick.services.fraud.scenario_evaluation import (
    AMOUNT,
    GROUPS,
    MODEL,
    RULES,
    EvaluationResult,
    PatternDetections,
    evaluate_rankings,
)
from tallystick.services.fraud.synthetic.dataset import BEGIN_MS, generate_payments
from tallystick.services.fraud.synthetic.fraud_patterns import TRAINING_PATTERNS
from tallystick.services.fraud.synthetic.isolated_cases import EvaluationTown, merged
from tallystick.services.fraud.synthetic.population import DAY_MS
from tallystick.services.fraud.training_examples import examples_of
from tests.unit.services.fraud.made import examples

PATTERNS = {name: pattern for group in GROUPS.values() for name, pattern in group.items()}


@pytest.fixture(scope="module")
def stage() -> EvaluationTown:
    return EvaluationTown("a test", 8, 40)


def test_training_is_shown_no_pattern_of_the_other_groups() -> None:
    assert len(PATTERNS) == sum(map(len, GROUPS.values()))
    assert {each.pattern for each in examples()} == {"", *TRAINING_PATTERNS}


def test_a_judged_town_has_no_fraud_of_its_own_and_no_account_of_training(
    stage: EvaluationTown,
) -> None:
    assert not any(each.is_fraud for each in stage.life)
    assert not {each.payment.payer for each in stage.life} & {each.payer for each in examples()}
    assert stage.judged_from_ms == BEGIN_MS + 8 * DAY_MS < stage.life[-1].payment.time_ms


@pytest.mark.parametrize("name", PATTERNS)
def test_a_case_played_alone_has_the_features_that_it_has_in_the_whole_town(
    stage: EvaluationTown, name: str
) -> None:
    case = stage.case(name, PATTERNS[name], 0)
    assert case == stage.case(name, PATTERNS[name], 0) != stage.case(name, PATTERNS[name], 1)
    for view in VIEWS.values():
        alone, whole = (
            list(examples_seen(ledger, view, lambda each: each.is_fraud))
            for ledger in (stage.around(case), merged(stage.life, case))
        )
        assert alone == whole
        assert len(alone) == len(case)


def test_the_supervisor_sees_all_and_a_bank_ranks_what_its_customers_pay_by_what_it_sees() -> None:
    days = generate_payments(1, 4, 60)
    everything = [each.features for each in examples_of(days)]
    assert [each.features for each in examples_seen(days, supervisor, lambda _: True)] == everything
    ranked = list(examples_seen(days, own_bank, lambda _: True))
    assert len(ranked) == len(everything)
    assert [each.features for each in ranked] != everything
    for bank in range(BANKS):
        seen = examples_of(
            days, lambda one, bank=bank: bank in map(own_bank, (one.payer, one.payee))
        )
        assert [each.features for each in seen if own_bank(each.payer) == bank] == [
            each.features for each in ranked if own_bank(each.payer) == bank
        ]


def test_each_bank_looks_at_half_a_percent_of_its_own_payments() -> None:
    marks = [(at, 0, 0) for at in range(1_000)]
    assert alerts_among(marks, [0] * 1_000) == [999, 998, 997, 996, 995]
    assert alerts_among(marks, [0] * 600 + [1] * 390 + [2] * 10) == [599, 598, 597, 989, 988, 999]


def test_precision_is_of_the_alerts_and_recall_of_the_fraud() -> None:
    one = examples()[0]
    some = [
        replace(
            one,
            features=replace(one.features, amount_of_limit=at),
            pattern="x" * (at in (0, 1, 597, 599)),
        )
        for at in range(600)
    ]
    found = evaluate_ranking(some, by_amount)
    assert (found.alerts, found.found, found.precision, found.recall) == (3, 2, 67, 50)


def test_every_ranking_and_view_is_tried_on_the_same_payments_and_cases() -> None:
    rankings = {
        RULES: by_rules,
        AMOUNT: by_amount,
        "least": lambda rows: [-each for each in by_amount(rows)],
    }
    lines = evaluate_rankings(["a test"], 8, 40, lambda _: rankings)
    assert [(each.view, each.patterns, each.ranked_by) for each in lines] == list(
        product(VIEWS, GROUPS, rankings)
    )
    for group, patterns in GROUPS.items():
        own = [each for each in lines if each.patterns == group]
        assert len({(each.figures.payments, each.figures.fraud) for each in own}) == 1
        for line in own:
            assert [(each.pattern, each.cases) for each in line.caught] == [
                (name, 2) for name in patterns
            ]
            noticed = sum(each.noticed for each in line.caught)
            assert bool(line.figures.found) <= noticed <= line.figures.found
    below = {each.ranked_by: each.caught[2] for each in lines[:3]}
    assert below[AMOUNT] == PatternDetections("parts below the limit", 2, 2)
    assert below["least"].noticed == 0


def test_the_smallest_town_that_half_space_trees_are_judged_in_has_taught_them_what_is_odd() -> (
    None
):
    stage = EvaluationTown("a test", 20, TREES_DAYS_MIN // 20)
    name = "parts below the limit"
    ledger = stage.around(stage.case(name, TRAINING_PATTERNS[name], 0))
    seen = list(examples_seen(ledger, supervisor, lambda _: True))
    scores = trees_of(stage)([each.features for each in seen])
    assert max(score for score, each in zip(scores, seen, strict=True) if each.is_fraud) >= 5_000
    assert sorted(scores)[len(scores) // 2] < 2_500


def lines_of(*results: tuple[int, int]) -> list[EvaluationResult]:
    """Return results for the model, the rules and the amount baseline from (payments found, cases
    detected) pairs.
    """
    return [
        EvaluationResult(
            "supervisor",
            "held back",
            by,
            ranking_metrics(8_000, 80, 40, found),
            (PatternDetections("sleeper", 9, noticed),),
        )
        for by, (found, noticed) in zip((MODEL, RULES, AMOUNT), results, strict=True)
    ]


def test_where_the_rules_or_the_amount_win_it_is_said_in_words() -> None:
    text = format_results(lines_of((10, 4), (20, 4), (8, 7)))
    assert (
        "| supervisor | held back | 1.00 % | 100 / 50 % | 25 / 13 % | 50 / 25 % | 20 / 10 % |"
        in text
    )
    assert "| supervisor | held back | sleeper | 9 | 4 | 4 | 7 |" in text
    assert [line for line in text.splitlines() if line.startswith("- ")] == [
        "- Supervisor, patterns held back: 20 fraudulent payments detected by rules alone, 10 by the model.",
        "- Supervisor, sleeper: of 9 cases, 4 detected by the model, 7 by the amount.",
    ]
    assert "No other ranking detects more" in format_results(lines_of((10, 4), (10, 4), (8, 3)))
