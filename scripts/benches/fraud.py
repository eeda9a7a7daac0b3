"""Measure fraud scoring latency and the fraud service's effect on throughput.

Four nodes, the books service, the fraud service with an approved model, and the load generator
share this machine's CPUs. There are three measurements:

- Payments that may be held arrive at a fixed rate, and the nodes report how long they waited for
  each score. That rate saturates two cores, so the wait is mostly for a CPU.
- The service is queried directly at the same rate for three intervals, and those payments are then
  submitted to the nodes in batches.
- Full load alternates with and without the service, both for payments that are scored before
  ordering and for Transfers, which are scored afterwards.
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

from benches.measurement import IN_FLIGHT, RATE_MAX, BenchProcess, machine
from benches.runner import show
from localnet.bulk_client import limits
from localnet.fraud_network import FRAUD, GOVERNOR, ScoredNetwork, by
from localnet.network import BOOKS, LocalNetwork

RATE = 500
"""The payments per second at which scoring latency is measured."""
ORDER = (False, True, True, False)
"""Whether the fraud service runs in each interval."""
BATCH = 200
WAITS_S = 0.05
"""How long a node waits for a score."""
WAITED = "tallystick_score_wait_seconds_bucket"
RULE = '[[limit]]\nasset = "USD"\ntier = {tier}\nfraud_score = "{score}"\n'
ROLE = 'high_score = "note"\n\n[[role]]\nrole = "score"\nholder = "{account}"\n'


def say(text: str) -> None:
    Console(stderr=True).print(f"[dim]{text}[/]")


def counted(network: LocalNetwork) -> dict[str, float]:
    """Return the validators' scoring metrics, summed."""
    all_ = [network.metrics(name) for name in network.members]
    return {key: sum(each[key] for each in all_) for key in all_[0] if "_score" in key}


def timed(network: ScoredNetwork, load: BenchProcess, seconds: int, batch: int) -> dict[str, Any]:
    """Measure how long the nodes wait for scores at `RATE`. The percentiles are upper bounds of
    histogram buckets.
    """
    load.ask("choose", may_wait=True)
    load.ask("sign", count=RATE * (seconds + 1))
    before, used_s = counted(network), network.cpu_s(FRAUD)
    load.send("steady", seconds=seconds, rate=RATE, batch=batch, dead="")
    load.answer()
    settled = load.answer()["settled"]
    grown = {key: value - before[key] for key, value in counted(network).items()}
    buckets = {float(key.split('"')[1]): n for key, n in grown.items() if key.startswith(WAITED)}

    def within_ms(percent: int) -> float:
        enough = max(buckets.values()) * percent / 100
        return 1_000 * min(WAITS_S, *(bound for bound, count in buckets.items() if count >= enough))

    return {
        "p50_ms": within_ms(50),
        "p99_ms": within_ms(99),
        "payments": settled,
        "without_a_score": int(grown['tallystick_scores_total{result="missing"}']),
        "service_us_per_payment": round(1e6 * (network.cpu_s(FRAUD) - used_s) / settled),
    }


@contextmanager
def stopped(network: ScoredNetwork) -> Iterator[None]:
    """Suspend the fraud service during the `with` block. It has a backlog afterwards, so it is
    never idle while it runs.
    """
    pid = network.running[FRAUD].pid
    os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(pid, signal.SIGCONT)


def settled_per_s(load: BenchProcess, seconds: int) -> float:
    """Return the number of payments settled per second under full load."""
    began_s = time.monotonic()
    found = load.ask("saturate", seconds=seconds, in_flight=IN_FLIGHT, batch=BATCH)
    return float(found["settled"]) / (time.monotonic() - began_s)


def paired(
    network: ScoredNetwork, load: BenchProcess, options: argparse.Namespace, rule: Callable[[bool], None] | None
) -> dict[str, Any]:  # fmt: skip
    """Measure throughput with and without the fraud service.

    `rule` turns scoring before ordering on or off. If it is None, the load consists of Transfers.
    """
    rates: dict[bool, list[float]] = {False: [], True: []}
    before, taken = counted(network), []
    for runs in ORDER * (options.rounds if rule is None else 1):
        if rule is not None:
            rule(runs)
            network.wait_scored(600)
        load.ask("choose", may_wait=rule is not None)
        if runs and rule is not None:
            load.ask("sign", count=RATE_MAX * options.seconds)
        else:
            with stopped(network):
                load.ask("sign", count=RATE_MAX * options.seconds)
        if runs:
            first = network.metrics(FRAUD)["tallystick_fraud_payments_total"]
            rates[runs].append(settled_per_s(load, options.seconds))
            taken.append(network.metrics(FRAUD)["tallystick_fraud_payments_total"] - first)
        else:
            with stopped(network):
                rates[runs].append(settled_per_s(load, options.seconds))
    scored, missing = (counted(network)[key] - before[key] for key in (f'tallystick_scores_total{{result="{each}"}}' for each in ("scored", "missing")))  # fmt: skip
    return {
        "with": [round(each) for each in rates[True]],
        "without": [round(each) for each in rates[False]],
        "kept": round(fmean(rates[True]) / fmean(rates[False]), 2),
        "taken_in_per_s": round(fmean(taken) / options.seconds),
        "scored_first": round(scored / max(1, scored + missing), 2),
    }


def caught_up_per_s(network: ScoredNetwork) -> int:
    """Return the payments per second at which the fraud service clears its backlog after the load
    ends.
    """
    first, began_s = network.metrics(FRAUD)["tallystick_fraud_payments_total"], time.monotonic()
    network.wait_scored(600)
    taken = network.metrics(FRAUD)["tallystick_fraud_payments_total"] - first
    return round(taken / (time.monotonic() - began_s))


def measure(folder: Path, options: argparse.Namespace) -> dict[str, Any]:
    result: dict[str, Any] = {"machine": machine()}
    network, load = ScoredNetwork(LocalNetwork.init(folder / "network").folder), None
    network.ask_for_scores()

    def rule(is_on: bool, more: str = "") -> None:
        text = RULE.format(tier=limits(network, "USD")[0], score="75 %" if is_on else "off")
        (network.folder / "scores.toml").write_text(text + more)
        network.said("change", "scores.toml", "--yes", *GOVERNOR)

    try:
        network.start_all(observer=False)
        network.start(BOOKS)
        network.raise_level()
        rule(True, ROLE.format(account=network.set_up_service()))
        say("training and approving a model")
        model = network.said("fraud", "train", "--features", "2", *by("anna"))["model"]
        network.said("fraud", "approve", model, *by("ben"))
        network.start(FRAUD)
        network.wait_ready(FRAUD)
        load = BenchProcess("benches.fraud_load", network.folder)
        load.ask("open")
        network.wait_scored()
        say(f"{RATE} payments per second, each scored before ordering")
        timed(network, load, 2, 10)  # warm up connections and payer lookups
        result["timed"] = {each: timed(network, load, options.seconds, each) for each in (10, 1)}
        say(f"{RATE} direct scoring requests per second")
        rule(False)
        network.wait_scored(600)
        asking = {"url": network.endpoint(FRAUD)[0], "rate": RATE}
        load.ask("scores", seconds=1, **asking)
        result["asked"] = load.ask("scores", seconds=3 * options.seconds, **asking)
        # Full load comes last, because scoring is slower for a while afterwards.
        say("full load of payments scored before ordering, with and without the service")
        result["scored_first"] = paired(network, load, options, rule)
        rule(False)
        network.wait_scored(600)
        say("full load of Transfers, with and without the service")
        result["transfers"] = paired(network, load, options, None)
        result["caught_up_per_s"] = caught_up_per_s(network)
    finally:
        if load is not None:
            load.close()
        network.stop()
    return result


def table(result: dict[str, Any]) -> Table:
    show = Table("figure", "value", "target", title="fraud service", title_justify="left")
    times = {"direct scoring request": result["asked"]}
    times |= {
        f"node's wait for a score, batches of {batch}": each
        for batch, each in result["timed"].items()
    }
    for name, each in times.items():
        show.add_row(
            f"{name}, at {RATE}/s: p50 / p99",
            f"{each['p50_ms']:g} / {each['p99_ms']:g} ms; {each['without_a_score']:,} of "
            f"{each['payments']:,} not scored",
            "p99 ≤ 20 ms",
        )
    for name, key, wanted in (("Transfers", "transfers", "≥ 0.9"), ("payments scored before ordering", "scored_first", "")):  # fmt: skip
        each = result[key]
        rates = f"{fmean(each['with']):,.0f} / {fmean(each['without']):,.0f}"
        show.add_row(
            f"{name}: throughput with the service ÷ without",
            f"{each['kept']:.2f} ({rates})",
            wanted,
        )
    show.add_row("share of these scored in time", f"{result['scored_first']['scored_first']:.0%}", "")  # fmt: skip
    taken = f"{result['transfers']['taken_in_per_s']:,} / {result['caught_up_per_s']:,}"
    show.add_row("Transfers scored per second, during / after full load", taken, "")
    return show


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(
        "bench fraud", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--seconds", type=int, default=10, help="length of each interval")
    parser.add_argument(
        "--rounds", type=int, default=2, help="rounds of Transfers, each with four intervals"
    )
    parser.add_argument("--json", type=Path, metavar="FILE")
    return show(measure, table, parser.parse_args(arguments))
