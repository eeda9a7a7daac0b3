"""Which names match a list entry, how a match is explained, and how accurate matching is."""

import random

import pytest
from rapidfuzz.distance import Indel

from tallystick.services.fraud.config import FraudConfig
from tallystick.services.fraud.screening.entries import ListEntry
from tallystick.services.fraud.screening.evaluation import (
    Pair,
    assign_folds,
    evaluate_matcher,
    read_pairs,
)
from tallystick.services.fraud.screening.name_index import CANDIDATE_BATCH_SIZE, NameIndex
from tallystick.services.fraud.screening.similarity import DEFAULT_THRESHOLD
from tallystick.services.fraud.screening.string_search import StringSearch

ENTRIES = (
    ListEntry("1", "person", "VARNIK, Oskel Yurievich", weak_aliases=("Old Heron", "Tiny")),
    ListEntry("2", "organization", "BRINEHOLM SHIPPING LTD.", identifiers=("BRINXXAA",)),
    ListEntry("3", "person", "Yusuf al-Qarmouti", aliases=("يوسف القرموطي",)),
    ListEntry("4", "organization", "Kestrel Brigade 44"),
)
INDEX = NameIndex({"test": ENTRIES})


@pytest.mark.parametrize(
    ("name", "expected"),
    [
        ("oskel varnik", "1"),
        ("Dr. Óskel  VÄRNIK", "1"),
        ("Oskel Y. Varnick", "1"),
        ("Оскел Юрьевич Варник", "1"),
        ("Oskel Vаrnik", "1"),  # with a Cyrillic a
        ("Os\u200bkel Ｖａｒｎｉｋ", "1"),
        ("OskelVarnik Yurievich", "1"),
        ("payment for Oskel Yurievich Varnik care of Alder Street Notaries", "1"),
        ("Old Heron", "1"),
        ("Brineholm Shipping Limited Liability Company", "2"),
        ("Brine Holm Shipping S.A.", "2"),
        ("B R I N E H O L M S H I P P I N G", "2"),
        ("Youssef El Karmuti", "3"),
        ("یوسف القرموطی", "3"),
        ("Kestrel Brigade Forty-Four", "4"),
        ("Oskel", ""),
        ("Marta Varnik", ""),
        ("Tiny", ""),
        ("Alder Shipping Ltd", ""),
        ("Ltd.", ""),
        ("", ""),
        ("?! \0 \ud800", ""),
        ("x " * 5_000, ""),
    ],
    ids=lambda value: ascii(value[:20]),
)
def test_variants_match_and_other_names_do_not(name, expected):
    assert "".join(match.entry.id for match in INDEX.search(name, DEFAULT_THRESHOLD)) == expected


def test_match_reasons_add_up_to_score():
    (match,) = INDEX.search("Oskel Varnok", DEFAULT_THRESHOLD)
    assert match.score == 83
    assert match.reasons == (
        'spelling: "varnok" / "varnik" (-9)',
        'only in the listed name: "yurievich" (-8)',
    )


def test_bic_matches_any_branch():
    assert [match.entry.id for match in INDEX.lookup_identifier("BRINXXAA123")] == ["2"]
    assert INDEX.lookup_identifier("BRINXXAB") == []


def test_shared_name_matches_all_entries():
    entries = [ListEntry(str(n), "person", "Oskel Varnik") for n in range(3 * CANDIDATE_BATCH_SIZE)]
    assert len(NameIndex({"": entries}).search("Oskel Varnik", 80)) == len(entries)


def test_letter_filter_misses_no_similar_string():
    rng = random.Random(1)
    strings = ["".join(rng.choices("abcd!é語", k=rng.randint(1, 9))) for _ in range(300)]
    search = StringSearch(strings)
    for query in strings[:30]:
        scores = [Indel.normalized_similarity(query, candidate) for candidate in strings]
        expected = [index for index, score in enumerate(scores) if score >= 0.75]
        assert search.find_similar(query, 0.75)[0].tolist() == expected


def test_pairs_connected_by_name_share_fold():
    names = [("a", "b"), ("c", "d"), ("B", "c"), ("e", "f")]
    assert assign_folds([Pair(*name_pair, True) for name_pair in names]) == [0, 0, 0, 1]


def test_matcher_meets_accuracy_targets(shared_vectors):
    assert FraudConfig().screening_threshold == DEFAULT_THRESHOLD
    pairs = read_pairs(shared_vectors / "sanctions" / "names" / "pairs.csv")
    evaluation = evaluate_matcher(pairs, DEFAULT_THRESHOLD)
    assert len(pairs) == 489
    assert min(evaluation.cross_validated.f1, evaluation.at_threshold.f1) >= 0.80
    assert evaluation.high_recall.recall >= 0.95
    assert evaluation.high_recall.precision > 0.60
