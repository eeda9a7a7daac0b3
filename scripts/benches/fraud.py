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
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from statistics import fmean
from typing import Any

from rich.console import Console
from rich.table import Table

from benches.measurement import IN_FLIGHT, RATE_MAX, BenchProcess, describe_machine
from benches.runner import run_and_report
from localnet.bulk_client import find_highest_tier_limits
from localnet.fraud_network import FRAUD, GOVERNOR, ScoredNetwork, signer_args
from localnet.network import BOOKS, LocalNetwork

RATE = 500
"""The payments per second at which scoring latency is measured."""
ORDER = (False, True, True, False)
"""Whether the fraud service runs in each interval."""
BATCH = 200
SCORE_TIMEOUT_S = 0.05
"""How long a node waits for a score."""
SCORE_WAIT_METRIC = "tallystick_score_wait_seconds_bucket"
RULE = '[[limit]]\nasset = "USD"\ntier = {tier}\nfraud_score = "{score}"\n'
ROLE = 'high_score = "note"\n\n[[role]]\nrole = "score"\nholder = "{account}"\n'


def log_progress(text: str) -> None:
    Console(stderr=True).print(f"[dim]{text}[/]")


def sum_scoring_metrics(network: LocalNetwork) -> dict[str, float]:
    """Return the validators' scoring metrics, summed."""
    node_metrics = [network.fetch_metrics(name) for name in network.members]
    return {
        key: sum(metrics[key] for metrics in node_metrics)
        for key in node_metrics[0]
        if "_score" in key
    }


def measure_scoring_latency(
    network: ScoredNetwork, load: BenchProcess, seconds: int, batch: int
) -> dict[str, Any]:
    """Measure how long the nodes wait for scores at `RATE`. The percentiles are upper bounds of
    histogram buckets.
    """
    load.ask("choose", may_wait=True)
    load.ask("sign", count=RATE * (seconds + 1))
    before = sum_scoring_metrics(network)
    cpu_before_s = network.cpu_s(FRAUD)
    load.send("steady", seconds=seconds, rate=RATE, batch=batch, dead="")
    load.read_reply()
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


def measure_throughput(load: BenchProcess, seconds: int) -> float:
    """Return the number of payments settled per second under full load."""
    start_s = time.monotonic()
    response = load.ask("saturate", seconds=seconds, in_flight=IN_FLIGHT, batch=BATCH)
    return float(response["settled"]) / (time.monotonic() - start_s)


def compare_throughput(
    network: ScoredNetwork,
    load: BenchProcess,
    options: argparse.Namespace,
    set_rule: Callable[[bool], None] | None,
) -> dict[str, Any]:
    """Measure throughput with and without the fraud service.

    `set_rule` turns scoring before ordering on or off. If it is None, the load consists of
    Transfers under no rule.
    """
    rates: dict[bool, list[float]] = {False: [], True: []}
    before = sum_scoring_metrics(network)
    scored_counts = []
    for service_on in ORDER * (options.rounds if set_rule is None else 1):
        if set_rule is not None:
            set_rule(service_on)
            network.wait_until_scored(600)
        load.ask("choose", may_wait=set_rule is not None)
        if service_on and set_rule is not None:
            load.ask("sign", count=RATE_MAX * options.seconds)
        else:
            with suspend_fraud_service(network):
                load.ask("sign", count=RATE_MAX * options.seconds)
        if service_on:
            count_before = network.fetch_metrics(FRAUD)["tallystick_fraud_payments_total"]
            rates[service_on].append(measure_throughput(load, options.seconds))
            scored_counts.append(
                network.fetch_metrics(FRAUD)["tallystick_fraud_payments_total"] - count_before
            )
        else:
            with suspend_fraud_service(network):
                rates[service_on].append(measure_throughput(load, options.seconds))
    scored, missing = (
        sum_scoring_metrics(network)[key] - before[key]
        for key in (
            f'tallystick_scores_total{{result="{label}"}}' for label in ("scored", "missing")
        )
    )
    return {
        "with": [round(rate) for rate in rates[True]],
        "without": [round(rate) for rate in rates[False]],
        "kept": round(fmean(rates[True]) / fmean(rates[False]), 2),
        "taken_in_per_s": round(fmean(scored_counts) / options.seconds),
        "scored_first": round(scored / max(1, scored + missing), 2),
    }


def measure_catch_up_rate(network: ScoredNetwork) -> int:
    """Return the payments per second at which the fraud service clears its backlog after the load
    ends.
    """
    count_before = network.fetch_metrics(FRAUD)["tallystick_fraud_payments_total"]
    start_s = time.monotonic()
    network.wait_until_scored(600)
    scored_count = network.fetch_metrics(FRAUD)["tallystick_fraud_payments_total"] - count_before
    return round(scored_count / (time.monotonic() - start_s))


def measure(folder: Path, options: argparse.Namespace) -> dict[str, Any]:
    result: dict[str, Any] = {"machine": describe_machine()}
    network = ScoredNetwork(LocalNetwork.init(folder / "network").folder)
    load = None
    network.ask_for_scores()

    def set_score_rule(is_on: bool, more: str = "") -> None:
        text = RULE.format(
            tier=find_highest_tier_limits(network, "USD")[0], score="75 %" if is_on else "off"
        )
        (network.folder / "scores.toml").write_text(text + more)
        network.run_json_command("change", "scores.toml", "--yes", *GOVERNOR)

    try:
        network.start_all(observer=False)
        network.start(BOOKS)
        network.raise_to_latest_level()
        set_score_rule(True, ROLE.format(account=network.set_up_service()))
        log_progress("training and approving a model")
        model = network.run_json_command("fraud", "train", "--features", "2", *signer_args("anna"))[
            "model"
        ]
        network.run_json_command("fraud", "approve", model, *signer_args("ben"))
        network.start(FRAUD)
        network.wait_ready(FRAUD)
        load = BenchProcess("benches.fraud_load", network.folder)
        load.ask("open")
        network.wait_until_scored()
        log_progress(f"{RATE} payments per second, each scored before ordering")
        measure_scoring_latency(network, load, 2, 10)  # warm up connections and payer lookups
        result["timed"] = {
            batch_size: measure_scoring_latency(network, load, options.seconds, batch_size)
            for batch_size in (10, 1)
        }
        log_progress(f"{RATE} direct scoring requests per second")
        set_score_rule(False)
        network.wait_until_scored(600)
        score_args = {"url": network.get_endpoint(FRAUD)[0], "rate": RATE}
        load.ask("scores", seconds=1, **score_args)
        result["asked"] = load.ask("scores", seconds=3 * options.seconds, **score_args)
        # Full load comes last, because scoring is slower for a while afterwards.
        log_progress("full load of payments scored before ordering, with and without the service")
        result["scored_first"] = compare_throughput(network, load, options, set_score_rule)
        set_score_rule(False)
        network.wait_until_scored(600)
        log_progress("full load of Transfers, with and without the service")
        result["transfers"] = compare_throughput(network, load, options, None)
        result["caught_up_per_s"] = measure_catch_up_rate(network)
    finally:
        if load is not None:
            load.close()
        network.stop()
    return result


def build_table(result: dict[str, Any]) -> Table:
    table = Table("figure", "value", "target", title="fraud service", title_justify="left")
    latencies = {"direct scoring request": result["asked"]}
    latencies |= {
        f"node's wait for a score, batches of {batch}": stats
        for batch, stats in result["timed"].items()
    }
    for name, stats in latencies.items():
        table.add_row(
            f"{name}, at {RATE}/s: p50 / p99",
            f"{stats['p50_ms']:g} / {stats['p99_ms']:g} ms; {stats['without_a_score']:,} of "
            f"{stats['payments']:,} not scored",
            "p99 ≤ 20 ms",
        )
    for name, key, target in (
        ("Transfers under no rule", "transfers", "≥ 0.9"),
        ("payments scored before ordering", "scored_first", ""),
    ):
        stats = result[key]
        rates = f"{fmean(stats['with']):,.0f} / {fmean(stats['without']):,.0f}"
        table.add_row(
            f"{name}: throughput with the service ÷ without",
            f"{stats['kept']:.2f} ({rates})",
            target,
        )
    table.add_row(
        "share of these scored in time", f"{result['scored_first']['scored_first']:.0%}", ""
    )
    scoring_rates = f"{result['transfers']['taken_in_per_s']:,} / {result['caught_up_per_s']:,}"
    table.add_row("Transfers scored per second, during / after full load", scoring_rates, "")
    return table


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(
        "bench fraud", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--seconds", type=int, default=10, help="length of each interval")
    parser.add_argument(
        "--rounds", type=int, default=2, help="rounds of Transfers, each with four intervals"
    )
    parser.add_argument("--json", type=Path, metavar="FILE")
    return run_and_report(measure, build_table, parser.parse_args(arguments))
