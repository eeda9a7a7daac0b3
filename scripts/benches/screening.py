"""Measure the time to screen one name, and the accuracy on labelled pairs of names. The baseline
for both is rapidfuzz's WRatio on case-folded names.

The lists are invented unless `--ofac` and `--un` name published files. No cache is used, and the
two matchers alternate.
"""

import argparse
import json
import random
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from functools import partial
from itertools import accumulate, islice
from pathlib import Path
from statistics import mean, median, quantiles
from typing import Any

from rapidfuzz import fuzz, process
from rich.table import Table

from benches.runner import BenchParser, run_and_report
from tallystick.services.fraud.screening import evaluation
from tallystick.services.fraud.screening.entries import ListEntry
from tallystick.services.fraud.screening.list_import import READERS
from tallystick.services.fraud.screening.name_index import NameIndex
from tallystick.services.fraud.screening.namesakes import parse_details
from tallystick.services.fraud.screening.similarity import DEFAULT_THRESHOLD

BASELINE_THRESHOLD = 87
"""WRatio gives 85.5 to any two names that share a word, so a usable threshold is above that."""


def generate_names(count: int, rng: random.Random) -> Iterator[str]:
    """Yield names of two to four words without end, from the vocabulary of a list of `count` names.
    A few words are frequent, as in real lists.
    """
    words = [
        "".join(
            rng.choice("bdfghklmnprstvz") + rng.choice("aeiou") for _ in range(rng.randint(2, 4))
        )
        for _ in range(2 * count)
    ]
    weights = list(accumulate(1 / (rank + 20) for rank in range(len(words))))
    while True:
        yield " ".join(rng.choices(words, cum_weights=weights, k=rng.randint(2, 4)))


def misspell(name: str, rng: random.Random) -> str:
    """Reverse a name's words and delete one letter of its longest word."""
    words = name.replace(",", " ").split()[::-1]
    longest = words.index(max(words, key=len))
    position = rng.randrange(len(words[longest]))
    words[longest] = words[longest][:position] + words[longest][position + 1 :]
    return " ".join(words)


def run_benchmark(_: Path, options: argparse.Namespace) -> dict[str, Any]:
    rng = random.Random(options.seed)
    files = {"ofac-sdn": options.ofac, "ofac-consolidated": options.ofac, "un": options.un}
    lists = {name: READERS[name](path).entries for name, path in files.items() if path}
    if not lists:
        names = enumerate(islice(generate_names(options.names, rng), options.names))
        lists["invented"] = tuple(ListEntry(str(id_), "person", name) for id_, name in names)
    entries = [entry for list_entries in lists.values() for entry in list_entries]
    folded_names = [name.casefold() for entry in entries for name in (entry.name, *entry.aliases)]
    index = NameIndex(lists)
    misspelled_names = [
        misspell(entry.name, rng) for entry in rng.choices(entries, k=options.queries // 2)
    ]
    extract = partial(
        process.extract, scorer=fuzz.WRatio, score_cutoff=BASELINE_THRESHOLD, limit=None
    )
    matchers: dict[str, Callable[[str], object]] = {
        "Tallystick": lambda name: index.search(name, DEFAULT_THRESHOLD),
        "rapidfuzz WRatio": lambda name: extract(name.casefold(), folded_names),
    }
    times: dict[str, list[float]] = {name: [] for name in matchers}
    hit_counts = dict.fromkeys(matchers, 0)
    invented_names = islice(generate_names(options.queries, rng), len(misspelled_names))
    for number, query in enumerate([*misspelled_names, *invented_names]):
        for name, matcher in matchers.items():
            started_s = time.process_time()
            hit_counts[name] += bool(matcher(query)) and number < len(misspelled_names)
            times[name].append((time.process_time() - started_s) * 1_000)
    results: dict[str, dict[str, float]] = {
        name: {
            "median ms": median(times_ms),
            "p95 ms": quantiles(times_ms, n=20)[-1],
            "misspelled names hit": hit_counts[name] / len(misspelled_names),
        }
        for name, times_ms in times.items()
    }
    if options.pairs:
        for name, figures in evaluate_accuracy(options.pairs).items():
            results[name] |= figures
    if options.variants:
        results["Tallystick"] |= measure_variants(index, options.variants)
    if options.customers:
        results["Tallystick"] |= measure_false_hits(index, options.customers)
    return {"names": len(index), "matchers": results}


def measure_variants(index: NameIndex, path: Path) -> dict[str, float]:
    """Return the share of each kind of variant that finds an entry with its listed name."""
    outcomes: dict[str, list[bool]] = defaultdict(list)
    for row in map(json.loads, path.read_text("utf-8").splitlines()):
        entries = (match.entry for match in index.search(row["variant"], DEFAULT_THRESHOLD))
        listed = " ".join(row["listed"].split())
        is_found = any(
            listed in (entry.name, *entry.aliases, *entry.weak_aliases) for entry in entries
        )
        outcomes[f"variants found: {row['kind']}"].append(is_found)
    return {label: mean(values) for label, values in outcomes.items()}


def measure_false_hits(index: NameIndex, path: Path) -> dict[str, float]:
    """Return the share of unlisted customers that are hits, without and with their details."""
    rows = list(map(json.loads, path.read_text("utf-8").splitlines()))
    hits = [row for row in rows if index.search(row["name"], DEFAULT_THRESHOLD)]
    remaining_count = 0
    for row in hits:
        details = parse_details(*(row.get(key, "") for key in ("type", "birth_date", "country")))
        remaining_count += bool(index.search(row["name"], DEFAULT_THRESHOLD, details))
    return {
        "false hits by name": len(hits) / len(rows),
        "false hits with details": remaining_count / len(rows),
    }


def evaluate_accuracy(path: Path) -> dict[str, dict[str, float]]:
    """Return the cross-validated results of both matchers."""
    pairs = evaluation.read_labelled_name_pairs(path)
    baseline = partial(fuzz.WRatio, processor=str.casefold)
    results = {
        "Tallystick": evaluation.evaluate_matcher(pairs, DEFAULT_THRESHOLD),
        "rapidfuzz WRatio": evaluation.evaluate_matcher(pairs, BASELINE_THRESHOLD, baseline),
    }
    return {
        name: {
            "F1": result.cross_validated.f1,
            "precision, tuned for recall 0.95": result.high_recall.precision,
            "recall, tuned for recall 0.95": result.high_recall.recall,
        }
        for name, result in results.items()
    }


def main(words: list[str]) -> int:
    parser = BenchParser("screening", __doc__)
    parser.add_number("--names", 20_000, "size of the invented list", 1)
    parser.add_number("--queries", 200, "half are misspelled list names", 2)
    parser.add_argument("--ofac", type=Path, help="folder with OFAC's SDN and consolidated files")
    parser.add_argument("--un", type=Path, help="the UN list's XML file")
    parser.add_argument("--pairs", type=Path, help="CSV file with name1, name2 and is_match")
    parser.add_argument("--variants", type=Path, help="JSON lines with kind, listed and variant")
    parser.add_argument(
        "--customers", type=Path, help="JSON lines with name, type, birth_date and country"
    )
    parser.add_argument("--seed", type=int, default=1)
    return run_and_report(run_benchmark, build_table, parser.parse_args(words))


def build_table(result: dict[str, Any]) -> Table:
    matchers = result["matchers"]
    table = Table("", *matchers, title=f"One name against {result['names']:,} (CPU time)")
    for figure in matchers["Tallystick"]:
        cells = (f"{row[figure]:.3f}" if figure in row else "" for row in matchers.values())
        table.add_row(figure, *cells)
    return table
