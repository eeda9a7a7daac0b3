"""Measure fraud scoring latency and the fraud service's effect on throughput.

Four nodes, the books service, the fraud service with an approved model, and the load generator
share this machine's CPUs. There are three measurements:

- Payments under a fraud score rule arrive at a fixed rate, and the nodes report how long they
  waited for each score. That rate saturates two cores, so the wait is mostly for a CPU.
- The service is queried directly at the same rate for three intervals, and those payments are then
  submitted to the nodes in batches.
- Full load alternates with and without the service, both with the rule, which has payments scored
  before ordering, and without it, when they are scored afterwards.
"""

import argparse
import os
import signal
import time
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from functools import partial
from pathlib import Path
from statistics import fmean
from typing import Any

from rich.table import Table

from benches.measurement import IN_FLIGHT, RATE_MAX, LoadProcess, alternate, run_load, run_network
from benches.runner import BenchParser, Result, build_figure_table, log_progress, run_and_report
from localnet.bulk_client import find_highest_tier_limits
from localnet.fraud_network import FRAUD, ScoredNetwork
from localnet.network import LocalNetwork, query_tallystick
from tallystick.common.atomic_files import create_private_file

RATE = 500
"""The payments per second at which scoring latency is measured."""
BATCH = 200
SCORE_TIMEOUT_S = 0.05
"""How long a node waits for a score."""
SCORE_WAIT_METRIC = "tallystick_score_wait_seconds_bucket"
RULE = '[[limit]]\nasset = "USD"\ntier = {tier}\nfraud_score = "{score}"\n'
ROLE = 'high_score = "note"\n\n[[role]]\nrole = "score"\nholder = "{account}"\n'
ROWS = (
    (
        "Transfers under no rule: throughput with the service ÷ without",
        "{transfers[kept]}",
        "≥ 0.9",
    ),
    ("payments scored before ordering: the same", "{scored_first[kept]}", ""),
    ("share of these scored in time", "{scored_first[scored_first]:.0%}", ""),
    ("Transfers scored per second during full load", "{transfers[taken_in_per_s]:,}", ""),
    ("Transfers scored per second afterwards", "{caught_up_per_s:,}", ""),
)
KEY_OPTIONS = ("--password-file", "password")
SERVICE_CONFIG = """\
books = "books/books.toml"
account = "{account}"
keystore = "score.json"
password_file = "password"
listen = "127.0.0.1:{port}"
people = {{ anna = "{anna}", ben = "{ben}" }}
"""


def set_up_service(network: ScoredNetwork) -> str:
    """Write fraud.toml, train and approve a model, and return the account that signs scores."""
    query = partial(query_tallystick, network.folder)
    create_private_file(network.folder / "password", b"for trying out\n")
    keys = {
        name: query("keys", "new", f"{name}.json", "--fast", *KEY_OPTIONS)["public_key"]
        for name in ("anna", "ben", "score")
    }
    account: str = query("account", "open", "--key", keys["score"], "--as", "central-bank")[
        "opened"
    ]
    config = SERVICE_CONFIG.format(account=account, port=network.port, **keys)
    (network.folder / "fraud.toml").write_text(config)
    anna, ben = (
        ("--as", name, "--keystore", f"{name}.json", *KEY_OPTIONS) for name in ("anna", "ben")
    )
    query("fraud", "approve", query("fraud", "train", "--features", "2", *anna)["model"], *ben)
    return account


def set_score_rule(network: LocalNetwork, is_on: bool, more: str = "") -> None:
    tier, _, _ = find_highest_tier_limits(network, "USD")
    rule = RULE.format(tier=tier, score="75 %" if is_on else "off")
    (network.folder / "scores.toml").write_text(rule + more)
    query_tallystick(network.folder, "change", "scores.toml", "--yes", "--as", "central-bank")


def sum_scoring_metrics(network: LocalNetwork) -> dict[str, float]:
    """Return the validators' scoring metrics, summed."""
    node_metrics = [network.fetch_metrics(name) for name in network.members]
    return {
        key: sum(metrics[key] for metrics in node_metrics)
        for key in node_metrics[0]
        if "_score" in key
    }


def measure_scoring_latency(
    network: ScoredNetwork, load: LoadProcess, seconds: int, batch: int
) -> dict[str, Any]:
    """Measure how long the nodes wait for scores at `RATE`. The percentiles are upper bounds of
    histogram buckets.
    """
    load.ask("choose", may_wait=True)
    load.ask("sign", count=RATE * (seconds + 2))
    before = sum_scoring_metrics(network)
    cpu_before_s = network.cpu_s(FRAUD)
    load.start_steady(RATE, seconds, batch)
    settled = load.read_reply()["settled"]
    deltas = {key: value - before[key] for key, value in sum_scoring_metrics(network).items()}
    buckets = {
        float(key.split('"')[1]): count
        for key, count in deltas.items()
        if key.startswith(SCORE_WAIT_METRIC)
    }

    def percentile_bound_ms(percent: int) -> float:
        target_count = max(buckets.values()) * percent / 100
        return 1_000 * min(
            SCORE_TIMEOUT_S, *(bound for bound, count in buckets.items() if count >= target_count)
        )

    return {
        "p50_ms": percentile_bound_ms(50),
        "p99_ms": percentile_bound_ms(99),
        "payments": settled,
        "without_a_score": int(deltas['tallystick_scores_total{result="missing"}']),
        "service_us_per_payment": round(1e6 * (network.cpu_s(FRAUD) - cpu_before_s) / settled),
    }


@contextmanager
def suspend_fraud_service(network: ScoredNetwork) -> Iterator[None]:
    """Suspend the fraud service during the `with` block. It has a backlog afterwards, so it is
    never idle while it runs.
    """
    pid = network.running[FRAUD].pid
    os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(pid, signal.SIGCONT)


def count_scored(network: ScoredNetwork) -> float:
    return network.fetch_metrics(FRAUD)["tallystick_fraud_payments_total"]


def compare_throughput(
    network: ScoredNetwork, load: LoadProcess, seconds: int, rounds: int, has_rule: bool
) -> Result:
    """Measure throughput with and without the fraud service. With `has_rule`, the service scores
    payments before ordering. Otherwise the load consists of Transfers under no rule.
    """
    before, scored_counts = sum_scoring_metrics(network), []

    def measure_rate(service_on: bool) -> int:
        if has_rule:
            set_score_rule(network, service_on)
            network.wait_until_scored(600)
        load.ask("choose", may_wait=has_rule)
        with nullcontext() if service_on and has_rule else suspend_fraud_service(network):
            load.ask("sign", count=RATE_MAX * seconds)
        count_before = count_scored(network) if service_on else 0
        with nullcontext() if service_on else suspend_fraud_service(network):
            start_s = time.monotonic()
            tally = load.ask("saturate", seconds=seconds, in_flight=IN_FLIGHT, batch=BATCH)
            rate: float = tally["settled"] / (time.monotonic() - start_s)
        if service_on:
            scored_counts.append(count_scored(network) - count_before)
        return round(rate)

    rates_without, rates_with = alternate(measure_rate, rounds)
    keys = (f'tallystick_scores_total{{result="{label}"}}' for label in ("scored", "missing"))
    scored, missing = (sum_scoring_metrics(network)[key] - before[key] for key in keys)
    return {
        "with": rates_with,
        "without": rates_without,
        "kept": round(fmean(rates_with) / fmean(rates_without), 2),
        "taken_in_per_s": round(fmean(scored_counts) / seconds),
        "scored_first": round(scored / max(1, scored + missing), 2),
    }


def measure_catch_up_rate(network: ScoredNetwork) -> int:
    """Return the payments per second at which the fraud service clears its backlog after the load
    ends.
    """
    count_before, start_s = count_scored(network), time.monotonic()
    network.wait_until_scored(600)
    return round((count_scored(network) - count_before) / (time.monotonic() - start_s))


def measure(folder: Path, options: argparse.Namespace) -> Result:
    network, seconds = ScoredNetwork(LocalNetwork.init(folder / "network").folder), options.seconds
    network.ask_for_scores()
    with (
        run_network(network, books=True, latest_level=True),
        run_load(network, "benches.fraud_load") as load,
    ):
        log_progress("training and approving a model")
        set_score_rule(network, True, ROLE.format(account=set_up_service(network)))
        network.start(FRAUD)
        network.wait_ready(FRAUD)
        network.wait_until_scored()
        log_progress(f"{RATE} payments per second, each scored before ordering")
        measure_scoring_latency(network, load, 2, 10)  # warm up connections and payer lookups
        timed = {batch: measure_scoring_latency(network, load, seconds, batch) for batch in (10, 1)}
        log_progress(f"{RATE} direct scoring requests per second")
        set_score_rule(network, False)
        network.wait_until_scored(600)
        request_scores = partial(load.ask, "scores", url=network.get_endpoint(FRAUD)[0], rate=RATE)
        request_scores(seconds=1)
        result = {"timed": timed, "asked": request_scores(seconds=3 * seconds)}
        # Full load comes last, because scoring is slower for a while afterwards.
        log_progress("full load of payments scored before ordering, with and without the service")
        result["scored_first"] = compare_throughput(network, load, seconds, 1, has_rule=True)
        set_score_rule(network, False)
        network.wait_until_scored(600)
        log_progress("full load of Transfers, with and without the service")
        result["transfers"] = compare_throughput(network, load, seconds, options.rounds, False)
        return result | {"caught_up_per_s": measure_catch_up_rate(network)}


def build_table(result: Result) -> Table:
    table = build_figure_table("fraud service", ROWS, result)
    waits = {f"node's wait for a score, batches of {n}": run for n, run in result["timed"].items()}
    pattern = "{p50_ms:g} / {p99_ms:g} ms; {without_a_score:,} of {payments:,} not scored"
    for name, run in {"direct scoring request": result["asked"], **waits}.items():
        table.add_row(f"{name}, at {RATE}/s: p50 / p99", pattern.format_map(run), "p99 ≤ 20 ms")
    return table


def main(words: list[str]) -> int:
    parser = BenchParser("fraud", __doc__)
    parser.add_number("--seconds", 10, "length of each interval", 1)
    parser.add_number("--rounds", 2, "rounds of Transfers, each with four intervals", 1)
    return run_and_report(measure, build_table, parser.parse_args(words))
