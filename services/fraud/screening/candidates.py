"""Selects the listed names that may reach a score, without losing any that would.

`similarity.compare_names` is too slow for a whole list. This module computes, for all names at
once, a lower bound of the points that each reading deducts. A name is a candidate unless every
bound exceeds the budget. A rule that only deducts more needs no change here.

The bound for word pairs rests on one property of `word_pairs.list_pairings`: it pairs every word of
at least one name, apart from particles. So a name costs at least the cheapest pair of each screened
word plus the listed words that are left over, or the same with the names exchanged.
"""

from collections import defaultdict
from collections.abc import Sequence
from functools import cache
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from tallystick.services.fraud.screening import similarity
from tallystick.services.fraud.screening.normalization import Name, Word
from tallystick.services.fraud.screening.similarity import EXTRA_WORD_COST, WEAK_OVERLAP_COST
from tallystick.services.fraud.screening.string_search import Indexes, Postings
from tallystick.services.fraud.screening.vocabulary import PARTICLES
from tallystick.services.fraud.screening.word_index import Costs, WordIndex
from tallystick.services.fraud.screening.word_pairs import SPACING_COST, UNRELATED_WORD_COST


class _Overlap(NamedTuple):
    """How a screened name overlaps with listed names. Each array has one column per listed name."""

    numbers: Indexes
    screened_costs: Costs
    """The cheapest pair of each screened word, one row per word."""
    listed_total: Costs
    """The sum of the cheapest pair of each listed word."""
    missing_total: Costs
    """The cost of the listed words that have no partner."""
    lacks_major_word: NDArray[np.bool_]
    """Whether one of those costs `EXTRA_WORD_COST`."""
    shared_count: Costs
    """The number of distinctive listed words that have a partner other than an initial."""


class CandidateFilter:
    """An immutable index of names, which are numbered by their order."""

    def __init__(self, names: Sequence[Name]) -> None:
        names_by_form = defaultdict[str, list[int]](list)
        for number, name in enumerate(names):
            for form in name.unspaced:
                names_by_form[form].append(number)
        self._unspaced = Postings(names_by_form)
        self._words = WordIndex(names)
        self._name_count = len(names)
        # The next arrays have one element per word of every name. `_owners` maps it to its name.
        self._owners = np.arange(len(names)).repeat([len(name.words) for name in names])
        leftover_cost = cache(_leftover_word_cost)
        is_distinctive = cache(similarity.is_distinctive)
        self._unpaired_costs = np.array(
            [leftover_cost(word, name.words.count(word)) for name in names for word in name.words]
        )
        self._is_distinctive = np.array(
            [is_distinctive(word) for name in names for word in name.words], np.bool_
        )

        def sum_per_name(values: Costs | NDArray[np.bool_]) -> Costs:
            return _sum_by_column(self._owners, values, len(names))

        self._word_counts = sum_per_name(self._unpaired_costs > 0)
        self._unpaired_totals = sum_per_name(self._unpaired_costs)
        self._major_counts = sum_per_name(self._unpaired_costs == EXTRA_WORD_COST)
        self._distinctive_counts = sum_per_name(self._is_distinctive)

    def select(self, name: Name, budget: float) -> list[int]:
        """Return the numbers of all names that may differ by at most `budget` points."""
        if budget >= UNRELATED_WORD_COST + WEAK_OVERLAP_COST:
            return list(range(self._name_count))  # even names without a similar word qualify
        edit_cost = similarity.unspaced_edit_cost(name.letter_count)
        edits_max = max(0, int((budget - SPACING_COST) / edit_cost))
        candidate_groups = [
            self._unspaced.find_within_edit_distance(form, edits_max)[0] for form in name.unspaced
        ]
        if name.length >= similarity.SHORT_FIELD_LENGTH:
            candidate_groups.append(self._unspaced.find_by_prefix(name.unspaced[0]))
        overlap = self._measure_overlap(name, budget)
        lower_bounds = self._word_pair_lower_bounds(name, overlap, budget)
        candidate_groups.append(overlap.numbers[lower_bounds <= budget])
        return sorted(set(np.concatenate(candidate_groups).tolist()))

    def _measure_overlap(self, name: Name, budget: float) -> _Overlap:
        """Find the listed names that have a word similar to one in `name`, and total their costs.

        A slot is one word of one listed name. The result has one column per listed name.
        """
        partners = [
            group for group in self._words.find_pairable_words(name, budget) if len(group.slots)
        ]
        partner_slots = np.concatenate([np.empty(0, np.intp), *(group.slots for group in partners)])
        slots, slot_indexes = _build_dense_index(partner_slots, len(self._owners))
        name_numbers, name_indexes = _build_dense_index(self._owners[slots], self._name_count)
        columns = name_indexes[self._owners[slots]]
        screened_costs = np.full((len(name.words), len(name_numbers)), UNRELATED_WORD_COST)
        slot_costs = np.full(len(slots), UNRELATED_WORD_COST)
        is_shared = np.zeros(len(slots), bool)
        for group in partners:
            indexes = slot_indexes[group.slots]
            np.minimum.at(slot_costs, indexes, group.costs)
            np.minimum.at(screened_costs[group.position], columns[indexes], group.costs)
            if not group.is_initial:
                is_shared[indexes] = True
        unpaired_costs = self._unpaired_costs[slots]
        name_count = len(name_numbers)
        slot_savings = (UNRELATED_WORD_COST - slot_costs) * (unpaired_costs > 0)
        savings = _sum_by_column(columns, slot_savings, name_count)
        paired_total = _sum_by_column(columns, unpaired_costs, name_count)
        paired_majors = _sum_by_column(columns, unpaired_costs == EXTRA_WORD_COST, name_count)
        shared_count = _sum_by_column(columns, is_shared & self._is_distinctive[slots], name_count)
        return _Overlap(
            numbers=name_numbers,
            screened_costs=screened_costs,
            listed_total=UNRELATED_WORD_COST * self._word_counts[name_numbers] - savings,
            missing_total=self._unpaired_totals[name_numbers] - paired_total,
            lacks_major_word=paired_majors < self._major_counts[name_numbers],
            shared_count=shared_count,
        )

    def _word_pair_lower_bounds(self, name: Name, overlap: _Overlap, budget: float) -> Costs:
        """Return the least that each overlapping name costs word by word."""
        leftover_costs = np.array(
            [_leftover_word_cost(word, name.words.count(word)) for word in name.words]
        )
        is_counted = leftover_costs > 0
        leftover_costs = leftover_costs[is_counted]
        pair_costs = overlap.screened_costs[is_counted]
        screened_total: Costs = pair_costs.sum(axis=0)
        if budget >= UNRELATED_WORD_COST or not len(leftover_costs):
            # A word without a partner may then be paired with an unrelated word.
            return np.minimum(screened_total, overlap.listed_total)
        missing_costs = np.minimum(overlap.missing_total, similarity.MIDDLE_NAMES_MAX)
        missing_costs[overlap.lacks_major_word & (overlap.shared_count <= 1)] = WEAK_OVERLAP_COST
        is_added = pair_costs >= UNRELATED_WORD_COST
        # A branch follows the listed name, so the first screened word must have a partner.
        added_max = np.where(is_added[0], similarity.SURROUNDING_MAX, similarity.BRANCH_COST)
        added_costs = np.minimum((leftover_costs[:, None] * is_added).sum(axis=0), added_max)
        has_added_major = is_added[leftover_costs == EXTRA_WORD_COST].any(axis=0)
        is_one_word = self._word_counts[overlap.numbers] == 1
        added_costs[is_one_word & has_added_major & is_added[0]] = WEAK_OVERLAP_COST
        bounds: Costs = np.minimum(
            screened_total + missing_costs, overlap.listed_total + added_costs
        )
        shares_none = (overlap.shared_count == 0) & (self._distinctive_counts[overlap.numbers] > 0)
        bounds[shares_none] = np.maximum(bounds[shares_none], WEAK_OVERLAP_COST)
        return bounds


def _leftover_word_cost(word: Word, occurrences: int) -> float:
    """Return the least that a word costs if it is left over. Particles count as free."""
    if word.text in PARTICLES:
        return 0.0
    return similarity.unpaired_word_cost(word, is_repeated=occurrences > 1)


def _build_dense_index(numbers: Indexes, limit: int) -> tuple[Indexes, Indexes]:
    """Return the distinct numbers, and a table from each of them to its index among them."""
    is_present = np.zeros(limit, bool)
    indexes = np.empty(limit, np.intp)
    is_present[numbers] = True
    distinct = np.flatnonzero(is_present)
    indexes[distinct] = np.arange(len(distinct))
    return distinct, indexes


def _sum_by_column(columns: Indexes, values: Costs | NDArray[np.bool_], count: int) -> Costs:
    return np.asarray(np.bincount(columns, values, count), np.float64)
