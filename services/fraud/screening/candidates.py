"""Selects the listed names that may reach a score, without losing any that would.

`similarity.compare_names` is too slow for a whole list. This module computes a lower bound of the
points that each reading deducts. A name is a candidate unless every bound exceeds the budget. A
rule that only deducts more needs no change here.

The bound for word pairs rests on one property of `word_pairs.list_pairings`: it pairs every word of
at least one name, apart from particles. So a name costs at least the cheapest pair of each screened
word plus the listed words that are left over, or the same with the names exchanged.
"""

from collections import defaultdict
from collections.abc import Sequence
from functools import cache
from itertools import accumulate

from tallystick.services.fraud.screening import similarity
from tallystick.services.fraud.screening.normalization import Name, Word
from tallystick.services.fraud.screening.similarity import EXTRA_WORD_COST, WEAK_OVERLAP_COST
from tallystick.services.fraud.screening.string_search import Postings
from tallystick.services.fraud.screening.vocabulary import PARTICLES
from tallystick.services.fraud.screening.word_index import Pair, WordIndex
from tallystick.services.fraud.screening.word_pairs import SPACING_COST, UNRELATED_WORD_COST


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
        self._first_slots = [0, *accumulate(len(name.words) for name in names)]
        leftover_cost = cache(_leftover_word_cost)
        is_distinctive = cache(similarity.is_distinctive)
        self._leftover_costs = [
            leftover_cost(word, name.words.count(word)) for name in names for word in name.words
        ]
        self._is_distinctive = [is_distinctive(word) for name in names for word in name.words]

    def select(self, name: Name, budget: float) -> list[int]:
        """Return the numbers of all names that may differ by at most `budget` points."""
        if budget >= UNRELATED_WORD_COST + WEAK_OVERLAP_COST:
            return list(range(self._name_count))  # even names without a similar word qualify
        edit_cost = similarity.unspaced_edit_cost(name.letter_count)
        edits_max = max(0, int((budget - SPACING_COST) / edit_cost))
        occurrences = [self._unspaced.find(form, edits_max) for form in name.unspaced]
        if name.length >= similarity.SHORT_FIELD_LENGTH:
            occurrences.append(self._unspaced.find_by_prefix(name.unspaced[0]))
        numbers = set(memoryview(b"".join(occurrences)).cast("I")[::2])
        costs = (_leftover_word_cost(word, name.words.count(word)) for word in name.words)
        leftover_costs = list(filter(None, costs))
        # With such a budget, a word without a partner may be paired with an unrelated word.
        has_no_bound = budget >= UNRELATED_WORD_COST or not leftover_costs
        for number, pairs in self._words.find_pairs(name, budget).items():
            if has_no_bound or self._is_within_budget(leftover_costs, number, pairs, budget):
                numbers.add(number)
        return sorted(numbers)

    def _is_within_budget(
        self, leftover_costs: list[float], number: int, pairs: list[Pair], budget: float
    ) -> bool:
        """Return whether a listed name may cost at most `budget` word by word. `leftover_costs`
        are those of the screened words, without particles.
        """
        start, end = self._first_slots[number : number + 2]
        distinctive = self._is_distinctive
        shared = {slot for _, slot, _, is_initial in pairs if distinctive[slot] and not is_initial}
        if not shared and budget < WEAK_OVERLAP_COST and any(distinctive[start:end]):
            return False
        # The cheapest pair of each screened and each listed word, without particles.
        by_rank: dict[int, float] = {}
        by_slot: dict[int, float] = {}
        for rank, slot, cost, _ in pairs:
            if rank and cost < by_rank.get(rank, UNRELATED_WORD_COST):
                by_rank[rank] = cost
            if self._leftover_costs[slot] and cost < by_slot.get(slot, UNRELATED_WORD_COST):
                by_slot[slot] = cost
        missing = [self._leftover_costs[slot] for slot in range(start, end) if slot not in by_slot]
        if len(by_rank) == len(leftover_costs):
            missing_cost = min(sum(missing), similarity.MIDDLE_NAMES_MAX)
            if len(shared) <= 1 and EXTRA_WORD_COST in missing:
                missing_cost = WEAK_OVERLAP_COST
            if sum(by_rank.values()) + missing_cost <= budget:
                return True
        if any(missing):
            return False
        added = [cost for rank, cost in enumerate(leftover_costs, 1) if rank not in by_rank]
        if 1 in by_rank:  # a branch follows the listed name, so the first word needs a partner
            added_cost = min(sum(added), similarity.BRANCH_COST)
        elif len(by_slot) == 1 and EXTRA_WORD_COST in added:
            added_cost = WEAK_OVERLAP_COST
        else:
            added_cost = min(sum(added), similarity.SURROUNDING_MAX)
        return sum(by_slot.values()) + added_cost <= budget


def _leftover_word_cost(word: Word, occurrences: int) -> float:
    """Return the least that a word costs if it is left over. Particles count as free."""
    if word.text in PARTICLES:
        return 0.0
    return similarity.unpaired_word_cost(word, is_repeated=occurrences > 1)
