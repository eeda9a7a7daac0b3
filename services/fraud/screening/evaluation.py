"""Measures a name matcher on labelled pairs of names.

Pairs that share a name form a group, and a group is never split between folds. The threshold for
each fold is chosen on the other folds, so no pair influences the threshold that judges it.
"""

from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from tallystick.services.fraud.screening.entries import ListEntry
from tallystick.services.fraud.screening.list_files import DamagedList, csv_rows
from tallystick.services.fraud.screening.name_index import NameIndex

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


def read_pairs(path: Path) -> list[Pair]:
    """Read a CSV file with the columns name1, name2 and is_match. Raise `DamagedList` if a row is
    malformed, or if there are too few pairs to cross-validate.
    """
    rows = csv_rows(path)
    header = [each.strip().lower() for each in next(rows, (1, list[str]()))[1]]
    if not set(header).issuperset(_COLUMNS):
        raise DamagedList(path, 1, f"the header must have the columns {', '.join(_COLUMNS)}")
    pairs = []
    for line, row in rows:
        if len(row) != len(header):
            raise DamagedList(path, line, f"expected {len(header)} columns, found {len(row)}")
        fields = dict(zip(header, row, strict=True))
        if (label := _LABELS.get(fields["is_match"].strip().lower())) is None:
            raise DamagedList(path, line, "is_match must be true or false")
        pairs.append(Pair(fields["name1"], fields["name2"], label, line, fields.get("quality", "")))
    if len(set(folds_of(pairs))) < FOLDS:
        raise DamagedList(path, None, f"at least {FOLDS} pairs of unrelated names are required")
    return pairs


def score_pair(screened: str, listed: str) -> float:
    """Return the score that screening gives, or 0 if the index would not find the listed name."""
    matches = NameIndex({"": [ListEntry("", "other", listed)]}).search(screened, 0)
    return matches[0].score if matches else 0


def folds_of(pairs: Sequence[Pair]) -> list[int]:
    """Return each pair's fold. Pairs that are connected by a shared name are in the same fold."""
    parents: dict[str, str] = {}

    def root(name: str) -> str:
        while (parent := parents.setdefault(name, name)) != name:
            name = parent
        return name

    for pair in pairs:
        first, second = sorted((root(pair.screened.casefold()), root(pair.listed.casefold())))
        parents[second] = first
    roots = [root(pair.screened.casefold()) for pair in pairs]
    folds = {name: number % FOLDS for number, name in enumerate(sorted(set(roots)))}
    return [folds[name] for name in roots]


def evaluate(
    pairs: Sequence[Pair], threshold: float, score: Callable[[str, str], float] = score_pair
) -> Evaluation:
    """Score all pairs, and return the results at `threshold` and under cross-validation."""
    scored = [(score(each.screened, each.listed), each.is_match) for each in pairs]
    folds = folds_of(pairs)

    def cross_validated(choose: Callable[[_Scored], float]) -> Rates:
        chosen = {
            fold: choose([each for each, own in zip(scored, folds, strict=True) if own != fold])
            for fold in set(folds)
        }
        margins = [(s - chosen[own], label) for (s, label), own in zip(scored, folds, strict=True)]
        return rates(margins, 0)

    missed = tuple(
        (pair, found)
        for pair, (found, _) in zip(pairs, scored, strict=True)
        if pair.is_match and found < threshold
    )
    best, sensitive = cross_validated(_best_f1), cross_validated(threshold_for_recall)
    return Evaluation(rates(scored, threshold), best, sensitive, missed)


def rates(scored: _Scored, threshold: float) -> Rates:
    """Return the precision and recall if every score from `threshold` up is a hit."""
    hits = [label for score, label in scored if score >= threshold]
    matches = sum(label for _, label in scored)
    return Rates(sum(hits) / max(1, len(hits)), sum(hits) / max(1, matches))


def threshold_for_recall(scored: _Scored) -> float:
    """Return the highest threshold whose recall is at least `RECALL_TARGET`."""
    thresholds = sorted({score for score, _ in scored}, reverse=True)
    return next((each for each in thresholds if rates(scored, each).recall >= RECALL_TARGET), 0)


def _best_f1(scored: _Scored) -> float:
    return max(sorted({score for score, _ in scored}), key=lambda each: rates(scored, each).f1)
