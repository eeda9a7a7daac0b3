"""Formats a model's evaluation results as Markdown, for the model card and for
`tallystick fraud evaluate`.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence

from tallystick.services.fraud.evaluation import ALERTS, percent
from tallystick.services.fraud.models.training import TrainingResult
from tallystick.services.fraud.scenario_evaluation import MODEL, EvaluationResult

_Comparisons = dict[tuple[str, str], dict[str, EvaluationResult]]
"""Maps (view, pattern group) to the result of each ranking."""


def format_results(lines: Iterable[EvaluationResult]) -> str:
    """Format a model's evaluation results as Markdown: detection rates per payment and per fraud
    incident, and a list of where a baseline beats the model.
    """
    rivals: _Comparisons = defaultdict(dict)
    for line in lines:
        rivals[line.view, line.patterns][line.ranked_by] = line
    names = list(dict.fromkeys(name for each in rivals.values() for name in each))
    losses = [f"- {each}" for each in _losses(rivals)]
    parts = (
        "Precision / recall, by payment:",
        _table(("view", "patterns", "fraud", "best possible", *names), _by_payments(rivals)),
        "Cases with at least one payment among the alerts:",
        _table(("view", "patterns", "pattern", "cases", *names), _by_cases(rivals)),
        "Where another ranking beats the model (small differences may be due to chance):"
        if losses
        else "No other ranking detects more fraud than the model in any group or pattern.",
        "\n".join(losses),
    )
    return "\n\n".join(parts).rstrip()


def _table(head: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    first, *others = (f"| {' | '.join(row)} |" for row in (head, *rows))
    return "\n".join((first, "|---" * len(head) + "|", *others))


def _by_payments(rivals: _Comparisons) -> Iterator[Sequence[str]]:
    for (view, group), lines in rivals.items():
        whole = lines[MODEL].figures
        most = min(whole.fraud, whole.alerts)
        best = f"{percent(most, whole.alerts)} / {percent(most, whole.fraud)} %"
        each = (f"{line.figures.precision} / {line.figures.recall} %" for line in lines.values())
        yield view, group, f"{100 * whole.fraud / whole.payments:.2f} %", best, *each


def _by_cases(rivals: _Comparisons) -> Iterator[Sequence[str]]:
    for (view, group), lines in rivals.items():
        for row in zip(*(line.caught for line in lines.values()), strict=True):
            yield view, group, row[0].pattern, str(row[0].cases), *(str(one.noticed) for one in row)


def _losses(rivals: _Comparisons) -> Iterator[str]:
    """Yield a sentence for each fraud pattern, or group of patterns, in which a baseline detects
    more fraud than the model.
    """
    for (view, group), lines in rivals.items():
        model = lines[MODEL]
        for name, line in lines.items():
            if line.figures.found > model.figures.found:
                yield (
                    f"{view.capitalize()}, patterns {group}: {line.figures.found} fraudulent "
                    f"payments detected by {name}, {model.figures.found} by the model."
                )
        for at, own in enumerate(model.caught):
            better = [
                f"{line.caught[at].noticed} by {name}"
                for name, line in lines.items()
                if line.caught[at].noticed > own.noticed
            ]
            if better:
                yield (
                    f"{view.capitalize()}, {own.pattern}: of {own.cases} cases, {own.noticed} "
                    f"detected by the model, {' and '.join(better)}."
                )


def format_model_card(
    trained: TrainingResult, source: str, lines: Sequence[EvaluationResult]
) -> str:
    """Return the text of the model card, card.md."""
    return f"""\
# Model card

This model compares a payment with the history of its payer and payee. Its score says how rarely a
legitimate payment looks as anomalous. It uses no names, references or absolute amounts. It reads
version {trained.feature_version} of the features.

**Training data.** {trained.examples} payments, {trained.fraud} of them fraudulent: {source}.
SHA-256 of the data: `{trained.data}`.

**Evaluation.** Officers are assumed to review the {ALERTS:.1%} of payments that rank highest.
Precision is the share of those payments that are fraudulent. Recall is the share of all fraud that
they include. The test data is the later days of synthetic towns that were not used in training. Its
labels are model-labelled, so the figures compare rankings and do not predict results for real
customers.

Patterns that are *held back* were not used in training, but their author knew the features.
Patterns *written blind* were not used either, and their author did not know the features. Version 2
models are trained on other patterns that resemble several in both groups, so neither group measures
novel fraud for them. The supervisor sees all payments. A bank sees payments to and from its own
accounts, and ranks those that its customers make.

{format_results(lines)}

**Limitations.** A high score means that a payment is unusual; it is not proof of fraud. The model
sees only this network, and nothing of cash, cards or other networks. An account with no history
tends to look anomalous for that reason alone.
"""
