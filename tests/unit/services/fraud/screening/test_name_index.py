"""The name index returns exactly what scoring every listed name returns."""

import asyncio
import random
from struct import iter_unpack
from unittest.mock import Mock

import pytest
from rapidfuzz.distance import OSA

from tallystick.services.compliance.screening.hits import ScreenedParty
from tallystick.services.fraud.screening import free_text, string_search, vocabulary, word_index
from tallystick.services.fraud.screening.entries import ListEntry
from tallystick.services.fraud.screening.evaluation import read_labelled_name_pairs
from tallystick.services.fraud.screening.loaded_lists import IndexedList, LoadedLists
from tallystick.services.fraud.screening.name_index import NameIndex
from tallystick.services.fraud.screening.normalization import normalize_name
from tallystick.services.fraud.screening.similarity import compare_names
from tests.unit.network.wire.python_fallbacks import load_pure_python

PURE = load_pure_python(word_index, "tallystick.services.fraud.screening._name_search")
WORDS = """
    abd al rahman abdulrahman de la dela yusuf youssef mohd muhammad m y varnik varnick müller
    mueller li wei liwei wang bank bk intl international trading trdg ltd co branch 7 , - oskel
    kervellat kervelat karvallat kerv يوسف 王伟 donaudampfschifffahrtsgesellschaften
"""


def mutate(text, rng, letters="aeiklr "):
    """Insert, delete, replace or transpose up to three times."""
    for _ in range(rng.randint(0, 3)):
        at = rng.randint(0, len(text))
        pair, letter = text[at : at + 2], rng.choice(letters)
        edited = rng.choice((letter + pair, pair[1:], letter + pair[1:], pair[::-1]))
        text = text[:at] + edited + text[at + 2 :]
    return text


def build_index(texts):
    return NameIndex({"": [ListEntry(str(i), "other", text) for i, text in enumerate(texts)]})


def search_both_ways(index, query, threshold):
    """Return the scores by number, on which the C extension and its fallback must agree."""
    matches = index.search(query, threshold)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(string_search, "COMPILED", False)
        patch.setattr(word_index, "select_pairs", PURE.select_pairs)
        assert index.search(query, threshold) == matches
    return {int(match.entry.id): match.score for match in matches}


@pytest.mark.parametrize("letters", ["abcd7é語", "abcdefghijklmnop"])
def test_string_search_equals_exhaustive_search(letters, monkeypatch):
    rng = random.Random(1)
    stems = ["".join(rng.choices(letters, k=length)) for length in [*range(12), 30, 70] * 3]
    strings = sorted({mutate(stem, rng, letters) for stem in stems * 60})
    postings = string_search.Postings({text: [i, i + 10_000] for i, text in enumerate(strings)})
    for is_compiled in (string_search.COMPILED, False):
        monkeypatch.setattr(string_search, "COMPILED", is_compiled)
        for query in stems[:20]:
            distances = [(i, OSA.distance(query, text)) for i, text in enumerate(strings)]
            distances += [(i + 10_000, edits) for i, edits in distances]
            for edits_max in range(6):
                expected = [(i, edits) for i, edits in distances if edits <= edits_max]
                assert sorted(iter_unpack("II", postings.find(query, edits_max))) == expected


@pytest.mark.long(after=1)
@pytest.mark.parametrize("seed", range(12))
def test_index_search_equals_exhaustive_scoring(seed):
    rng = random.Random(seed)

    def invent_name():
        words = rng.choices(WORDS.split(), k=rng.randint(1, 5))
        return rng.choice((" ", " ", " ", "")).join(words)

    texts = [invent_name() for _ in range(80)]
    index, names, hit_count = build_index(texts), list(map(normalize_name, texts)), 0
    for text in texts * 2:
        words = text.split()
        some_words = " ".join(rng.sample(words, rng.randint(1, len(words))))
        padded = f"{text} {invent_name()}", f"{invent_name()} {text}"
        query = mutate(rng.choice((text, invent_name(), some_words, text[:-2], *padded)), rng)
        screened = normalize_name(query)
        scores = [compare_names(screened, name).score for name in names]
        # A bound is most likely to fail at the score itself.
        for threshold in (rng.randint(40, 100), 66, 80, max(1, *scores)):
            expected = {i: score for i, score in enumerate(scores) if score >= threshold}
            assert search_both_ways(index, query, threshold) == expected, (query, threshold)
            hit_count += len(expected)
    assert hit_count > 100


def test_labelled_pairs_are_found_at_their_own_score(shared_vectors):
    pairs = read_labelled_name_pairs(shared_vectors / "sanctions" / "names" / "pairs.csv")
    index = build_index(pair[1] for pair in pairs)
    for number, pair in enumerate(pairs):
        if (score := compare_names(*map(normalize_name, pair[:2])).score) > 65:
            assert search_both_ways(index, pair[0], score)[number] == score


def test_plain_words_of_free_text_get_the_keys_of_full_normalization():
    special = vocabulary.NUMBERS.keys() | vocabulary.TITLES | vocabulary.LEGAL_FORMS
    for word in map(str.title, (*special, *WORDS.split(), "1100", "A4", "ab" * 200)):
        expected = {item.sound for item in free_text._list_significant_words(word)}
        assert free_text._significant_phonetic_keys(word) == expected


async def test_name_is_searched_once_if_validator_asks_during_background_screening():
    index = Mock(wraps=build_index(["Oskel Varnik"]))
    lists = LoadedLists({("", b""): IndexedList(index, free_text.PhraseFinder(()), {})}, b"", 80)
    parties = [ScreenedParty(name, "debtor") for name in ("Ada Lind", "Bo Ek", "Oskel Varnik")]
    background = asyncio.create_task(lists.prefetch_matches(*parties))
    await asyncio.sleep(0)
    assert [len(lists.find_matches(party)) for party in parties] == [0, 0, 1]
    await background
    assert index.search.call_count == 3
