"""Model evaluation: visibility, attribution of alerts, replay of isolated cases, and reporting of
worse results.
"""

from itertools import product

import pytest
from msgspec.structs import replace

from tallystick.common.time_units import DAY_MS
from tallystick.services.fraud.evaluation import (
    BANKS,
    VIEWS,
    bank_view,
    compute_ranking_metrics,
    iter_visible_examples,
    rank_by_amount,
    rank_by_rules,
    select_alerts,
    supervisor_view,
)
from tallystick.services.fraud.model_builder import TREES_DAYS_MIN, train_online_ranker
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
from tallystick.services.fraud.synthetic.dataset import BEGIN_MS
from tallystick.services.fraud.synthetic.fraud_patterns import TRAINING_PATTERNS
from tallystick.services.fraud.synthetic.isolated_cases import EvaluationPopulation, merge_payments
from tallystick.services.fraud.training_examples import build_examples
from tests.unit.services.fraud.rankings import evaluate_ranking
from tests.unit.services.fraud.simple_towns import generate_payments
from tests.unit.services.fraud.trained_models import training_examples

PATTERNS = {name: pattern for group in GROUPS.values() for name, pattern in group.items()}


@pytest.fixture(scope="module")
def population() -> EvaluationPopulation:
    return EvaluationPopulation("a test", 8, 40)


def test_training_data_has_only_training_patterns() -> None:
    assert len(PATTERNS) == sum(map(len, GROUPS.values()))
    assert {example.pattern for example in training_examples()} == {"", *TRAINING_PATTERNS}


def test_evaluation_population_has_no_fraud_or_training_accounts(
    population: EvaluationPopulation,
) -> None:
    assert not any(labelled.is_fraud for labelled in population.legitimate_payments)
    assert not {labelled.payment.payer for labelled in population.legitimate_payments} & {
        example.payer for example in training_examples()
    }
    assert (
        population.evaluation_start_ms
        == BEGIN_MS + 8 * DAY_MS
        < population.legitimate_payments[-1].payment.time_ms
    )


@pytest.mark.parametrize("name", PATTERNS)
def test_isolated_case_has_same_features_as_in_full_replay(
    population: EvaluationPopulation, name: str
) -> None:
    case = population.generate_case(name, PATTERNS[name], 0)
    assert (
        case
        == population.generate_case(name, PATTERNS[name], 0)
        != population.generate_case(name, PATTERNS[name], 1)
    )
    for view in VIEWS.values():
        isolated, in_context = (
            list(iter_visible_examples(ledger, view, lambda labelled: labelled.is_fraud))
            for ledger in (
                population.merge_with_history(case),
                merge_payments(population.legitimate_payments, case),
            )
        )
        assert isolated == in_context
        assert len(isolated) == len(case)


def test_bank_view_uses_only_its_own_payments() -> None:
    payments = generate_payments(1, 4, 60)
    all_features = [example.features for example in build_examples(payments)]
    assert [
        example.features
        for example in iter_visible_examples(payments, supervisor_view, lambda _: True)
    ] == all_features
    ranked = list(iter_visible_examples(payments, bank_view, lambda _: True))
    assert len(ranked) == len(all_features)
    assert [example.features for example in ranked] != all_features
    for bank in range(BANKS):
        visible = build_examples(
            payments, lambda one, bank=bank: bank in map(bank_view, (one.payer, one.payee))
        )
        assert [example.features for example in visible if bank_view(example.payer) == bank] == [
            example.features for example in ranked if bank_view(example.payer) == bank
        ]


def test_each_bank_gets_alerts_for_top_half_percent_of_scores() -> None:
    scores = [(index, 0, 0) for index in range(1_000)]
    assert select_alerts(scores, [0] * 1_000) == [999, 998, 997, 996, 995]
    assert select_alerts(scores, [0] * 600 + [1] * 390 + [2] * 10) == [599, 598, 597, 989, 988, 999]


def test_precision_and_recall_are_computed_from_alerts() -> None:
    template = training_examples()[0]
    samples = [
        replace(
            template,
            features=replace(template.features, amount_of_limit=index),
            pattern="x" if index in (0, 1, 597, 599) else "",
        )
        for index in range(600)
    ]
    metrics = evaluate_ranking(samples, rank_by_amount)
    assert (metrics.alerts, metrics.found, metrics.precision, metrics.recall) == (3, 2, 67, 50)


def test_all_rankings_and_views_use_same_payments() -> None:
    rankings = {
        RULES: rank_by_rules,
        AMOUNT: rank_by_amount,
        "least": lambda rows: [-item for item in rank_by_amount(rows)],
    }
    results = evaluate_rankings(["a test"], 8, 40, lambda _: rankings)
    assert [(item.view, item.patterns, item.ranked_by) for item in results] == list(
        product(VIEWS, GROUPS, rankings)
    )
    for group, patterns in GROUPS.items():
        group_results = [item for item in results if item.patterns == group]
        assert len({(item.figures.payments, item.figures.fraud) for item in group_results}) == 1
        for result in group_results:
            assert [(item.pattern, item.cases) for item in result.caught] == [
                (name, 2) for name in patterns
            ]
            detected = sum(item.noticed for item in result.caught)
            assert bool(result.figures.found) <= detected <= result.figures.found
    below_limit = {item.ranked_by: item.caught[2] for item in results[:3]}
    assert below_limit[AMOUNT] == PatternDetections("parts below the limit", 2, 2)
    assert below_limit["least"].noticed == 0


def test_half_space_trees_detect_fraud_at_minimum_size() -> None:
    fake_ledger = EvaluationPopulation("a test", 20, TREES_DAYS_MIN // 20)
    name = "parts below the limit"
    ledger = fake_ledger.merge_with_history(
        fake_ledger.generate_case(name, TRAINING_PATTERNS[name], 0)
    )
    visible = list(iter_visible_examples(ledger, supervisor_view, lambda _: True))
    scores = train_online_ranker(fake_ledger)([example.features for example in visible])
    assert (
        max(score for score, example in zip(scores, visible, strict=True) if example.is_fraud)
        >= 5_000
    )
    assert sorted(scores)[len(scores) // 2] < 2_500


def build_results(*results: tuple[int, int]) -> list[EvaluationResult]:
    """Return results for the model, the rules and the amount baseline from (payments found, cases
    detected) pairs.
    """
    return [
        EvaluationResult(
            "supervisor",
            "held back",
            ranking,
            compute_ranking_metrics(8_000, 80, 40, found_count),
            (PatternDetections("sleeper", 9, detected),),
        )
        for ranking, (found_count, detected) in zip((MODEL, RULES, AMOUNT), results, strict=True)
    ]


def test_report_states_when_baseline_beats_model() -> None:
    text = format_results(build_results((10, 4), (20, 4), (8, 7)))
    assert (
        "| supervisor | held back | 1.00 % | 100 / 50 % | 25 / 13 % | 50 / 25 % | 20 / 10 % |"
        in text
    )
    assert "| supervisor | held back | sleeper | 9 | 4 | 4 | 7 |" in text
    assert [line for line in text.splitlines() if line.startswith("- ")] == [
        "- Regulator, patterns held back: 20 fraudulent payments detected by rules alone, 10 by the model.",
        "- Regulator, sleeper: of 9 cases, 4 detected by the model, 7 by the amount.",
    ]
    assert "No other ranking detects more" in format_results(
        build_results((10, 4), (10, 4), (8, 3))
    )
