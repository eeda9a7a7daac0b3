"""Measures a name matcher on labelled pairs of names.

Pairs that share a name form a group, and a group is never split between folds. The threshold for
each fold is chosen on the other folds, so no pair influences the threshold that judges it.
"""

from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from tallystick.services.fraud.screening.list_files import InvalidListFile, iter_csv_rows
from tallystick.services.fraud.screening.normalization import normalize_name
from tallystick.services.fraud.screening.similarity import compare_names

FOLDS: Final = 5
RECALL_TARGET: Final = 0.95
_LABELS: Final = {"true": True, "1": True, "yes": True, "false": False, "0": False, "no": False}
_COLUMNS: Final = ("name1", "name2", "is_match")


class Pair(NamedTuple):
    """A screened name, a listed name, and whether they denote the same party."""

    screened: str
    listed: str
    is_match: bool
    line: int = 0
    quality: str = ""
    """How certain the label is, if the file states it."""


class Rates(NamedTuple):
    """Precision and recall, from 0 to 1."""

    precision: float
    recall: float

    @property
    def f1(self) -> float:
        total = self.precision + self.recall
        return 2 * self.precision * self.recall / total if total else 0.0


class Evaluation(NamedTuple):
    """The results of one matcher."""

    at_threshold: Rates
    cross_validated: Rates
    """With the threshold that has the best F1 on the other folds."""
    high_recall: Rates
    """With the highest threshold that reaches `RECALL_TARGET` on the other folds."""
    missed: tuple[tuple[Pair, float], ...]
    """The matching pairs that score below the threshold, with their scores."""


_Scored = Sequence[tuple[float, bool]]


def read_labelled_name_pairs(path: Path) -> list[Pair]:
    """Read a CSV file with the columns name1, name2 and is_match. Raise `InvalidListFile` if a row
    is malformed, or if there are too few pairs to cross-validate.
    """
    rows = iter_csv_rows(path)
    _, header_cells = next(rows, (1, list[str]()))
    header = [column.strip().lower() for column in header_cells]
    if not set(header).issuperset(_COLUMNS):
        raise InvalidListFile(path, 1, f"the header must have the columns {', '.join(_COLUMNS)}")
    pairs = []
    for line, row in rows:
        if len(row) != len(header):
            raise InvalidListFile(path, line, f"expected {len(header)} columns, found {len(row)}")
        fields = dict(zip(header, row, strict=True))
        label = _LABELS.get(fields["is_match"].strip().lower())
        if label is None:
            raise InvalidListFile(path, line, "is_match must be true or false")
        pairs.append(Pair(fields["name1"], fields["name2"], label, line, fields.get("quality", "")))
    if len(set(assign_folds(pairs))) < FOLDS:
        raise InvalidListFile(path, None, f"at least {FOLDS} pairs of unrelated names are required")
    return pairs


def score_pair(screened: str, listed: str) -> float:
    """Return the score that screening gives."""
    return compare_names(normalize_name(screened), normalize_name(listed)).score


def assign_folds(pairs: Sequence[Pair]) -> list[int]:
    """Return each pair's fold. Pairs that are connected by a shared name are in the same fold."""
    parents: dict[str, str] = {}

    def find_root(name: str) -> str:
        while (parent := parents.setdefault(name, name)) != name:
            name = parent
        return name

    for pair in pairs:
        screened_root = find_root(pair.screened.casefold())
        listed_root = find_root(pair.listed.casefold())
        parents[max(screened_root, listed_root)] = min(screened_root, listed_root)
    roots = [find_root(pair.screened.casefold()) for pair in pairs]
    folds = {name: number % FOLDS for number, name in enumerate(sorted(set(roots)))}
    return [folds[name] for name in roots]


def evaluate_matcher(
    pairs: Sequence[Pair], threshold: float, score: Callable[[str, str], float] = score_pair
) -> Evaluation:
    """Score all pairs, and return the results at `threshold` and under cross-validation."""
    samples = [(score(pair.screened, pair.listed), pair.is_match) for pair in pairs]
    folds = assign_folds(pairs)

    def cross_validate(choose_threshold: Callable[[_Scored], float]) -> Rates:
        thresholds = {}
        for fold in set(folds):
            training_samples = [
                sample
                for sample, pair_fold in zip(samples, folds, strict=True)
                if pair_fold != fold
            ]
            thresholds[fold] = choose_threshold(training_samples)
        margins = [
            (pair_score - thresholds[pair_fold], label)
            for (pair_score, label), pair_fold in zip(samples, folds, strict=True)
        ]
        return compute_rates(margins, threshold=0)

    missed_pairs = tuple(
        (pair, pair_score)
        for pair, (pair_score, _) in zip(pairs, samples, strict=True)
        if pair.is_match and pair_score < threshold
    )
    best_f1_rates = cross_validate(_find_best_f1_threshold)
    high_recall_rates = cross_validate(find_recall_threshold)
    return Evaluation(
        compute_rates(samples, threshold), best_f1_rates, high_recall_rates, missed_pairs
    )


def compute_rates(scored: _Scored, threshold: float) -> Rates:
    """Return the precision and recall if every score from `threshold` up is a hit."""
    hits = [label for score, label in scored if score >= threshold]
    matches = sum(label for _, label in scored)
    return Rates(sum(hits) / max(1, len(hits)), sum(hits) / max(1, matches))


def find_recall_threshold(scored: _Scored) -> float:
    """Return the highest threshold whose recall is at least `RECALL_TARGET`."""
    thresholds = sorted({score for score, _ in scored}, reverse=True)
    return next(
        (
            threshold
            for threshold in thresholds
            if compute_rates(scored, threshold).recall >= RECALL_TARGET
        ),
        0,
    )


def _find_best_f1_threshold(scored: _Scored) -> float:
    return max(
        sorted({score for score, _ in scored}),
        key=lambda threshold: compute_rates(scored, threshold).f1,
    )
