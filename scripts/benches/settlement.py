"""Measure Tallystick's throughput, latency and CPU cost on this machine.

Four nodes and the load generator share the CPUs, with TLS, AML limits, receipts and fsync enabled.
A full run reports bulk and single requests side by side.

The most comparable figure is `cpu_ratio`: one node's CPU time per transaction, divided by the time
of one signature check in the same nodes and run. Absolute rates vary with the machine. CPU time is
read from /proc, and settled payments from the nodes' metrics.
"""

import argparse
import signal
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from rich.console import Group

from benches.measurement import (
    IN_FLIGHT,
    LoadProcess,
    measure_full_load,
    measure_throughput,
    run_load,
    run_network,
)
from benches.runner import (
    BenchParser,
    Result,
    build_figure_table,
    build_run_table,
    log_progress,
    run_and_report,
)
from localnet.network import LocalNetwork
from tallystick.server import bounds

LATENCY_RATE = 100
FLOOD_CONNECTIONS = 64
"""Per bank. They are opened in advance, as for the peak with which the flood is compared."""
FLOOD_FACTOR = 5
FLOOD_WARM_UP_S = 2.0
BANKS = 4
SINGLE_CONNECTIONS = 800
"""Connections of the measurement with one payment per request."""
CONNECTIONS_MAX = BANKS * bounds.WAITING_PER_PRINCIPAL_MAX
"""Beyond this, the nodes would refuse the requests of the additional connections."""
THROUGHPUT_ROWS = {
    "settled per second": "{settled_per_s:,.0f}",
    "CPU per transaction per node": "{cpu_us_per_tx_per_node:.1f} µs",
    "one signature check, inside the nodes": "{signature_check_us:.1f} µs",
    "CPU ratio": "{cpu_ratio:.2f}",
    "load generator's CPU per transaction": "{load[cpu_us_per_tx]:.1f} µs",
}
ROWS = (
    ("p50 / p99 at 100 payments/s", "{p50_ms:.1f} / {p99_ms:.1f} ms", "≤ 15 / 50 ms"),
    ("leader killed → next settled block", "{leader_kill_gap_ms:,.0f} ms", "≤ 2,000 ms"),
    ("longest pause after that", "{further_gap_ms:,.0f} ms", "none"),
    ("pause after a graceful leader stop", "{hand_over_gap_ms:,.0f} ms", "≤ 250 ms"),
    ("throughput under overload ÷ peak", "{flood[settled_ratio]:.2f}", "≥ 0.8"),
    ("refused with 429 under overload", "{flood[refused_429]:,}", "> 0"),
    ("first payment after the overload", "{flood[recovery_ms]:,.0f} ms", "immediate"),
    ("single node", "{one_node[settled_per_s]:,.0f} / s at {one_node[cpu_ratio]:.2f}", ""),
)


def measure_leader_failover(
    network: LocalNetwork, load: LoadProcess, rate: int, stop_signal: signal.Signals
) -> tuple[float, float]:
    """Signal the leader under a load of `rate` payments per second, and return the two longest
    pauses between blocks in milliseconds.
    """
    leader = network.find_leader()
    load.start_steady(rate, 8, max(1, rate // 100), dead=leader)
    time.sleep(1.0)
    network.signal(leader, stop_signal)
    pauses = [*load.read_reply()["pauses_ms"], 0.0, 0.0]
    network.start(leader)
    network.wait_ready(leader)
    return pauses[0], pauses[1]


def measure_overload(
    network: LocalNetwork, load: LoadProcess, peak_per_s: float, batch: int, seconds: float = 9.0
) -> dict[str, Any]:
    """Submit five times the peak throughput `peak_per_s`, and measure the throughput, the refusals
    and the recovery time.
    """
    options = {"rate": int(FLOOD_FACTOR * peak_per_s), "batch": batch}
    measurement, load_stats = measure_full_load(
        network, load, "flood", seconds, FLOOD_WARM_UP_S, FLOOD_CONNECTIONS, **options
    )
    settled_per_s = measurement.settled_per_s
    return {
        "offered_per_s": round(load_stats["offered_per_s"]),
        "refused_429": load_stats["refused"],
        "settled_per_s": round(settled_per_s, 1),
        "settled_ratio": round(settled_per_s / peak_per_s, 3),
        "recovery_ms": round(load_stats["recovery_ms"], 1),
    }


def throughput(
    network: LocalNetwork, load: LoadProcess, seconds: float, batch: int, connections: int
) -> dict[str, Any]:
    """Measure the rate and CPU cost while each connection sends requests of `batch` payments."""
    measurement, load_stats = measure_throughput(
        network, load, seconds, batch, in_flight=connections // BANKS
    )
    return {
        "batch": batch,
        "connections": connections,
        "settled_per_s": round(measurement.settled_per_s, 1),
        "cpu_us_per_tx_per_node": round(measurement.cpu_us_per_tx_per_node, 2),
        "signature_check_us": round(measurement.signature_check_us, 2),
        "cpu_ratio": round(measurement.cpu_ratio, 3),
        "whole_check_us": round(measurement.check_us, 2),
        "load": load_stats,
    }


@contextmanager
def running_network(
    folder: Path, members: int, options: argparse.Namespace
) -> Iterator[tuple[LocalNetwork, LoadProcess]]:
    """Run a network, and a load generator with funded accounts."""
    network = LocalNetwork.init_at_genesis(folder, members=members, engine=options.engine)
    if options.plain:
        network.disable_encryption()
    with run_network(network), run_load(network) as load:
        yield network, load


def measure_four_nodes(folder: Path, options: argparse.Namespace) -> dict[str, Any]:
    with running_network(folder / "four", 4, options) as (network, load):
        log_progress(
            f"four nodes: {LATENCY_RATE} payments per second for {options.latency_seconds} s"
        )
        load.ask("sign", count=LATENCY_RATE * (options.latency_seconds + 3))
        load.ask("paced", seconds=2, rate=LATENCY_RATE)
        latency = load.ask("paced", seconds=options.latency_seconds, rate=LATENCY_RATE)
        log_progress(f"four nodes: full load for {options.seconds} s")
        result = throughput(network, load, options.seconds, options.batch, options.connections) | {
            "p50_ms": round(latency["p50_ms"], 2),
            "p99_ms": round(latency["p99_ms"], 2),
            "engine": options.engine,
            "sealed": not options.plain,
            "level": network.fetch_statuses()[0]["level"],
        }
        if options.single or not options.quick:
            log_progress(f"four nodes: one payment per request for {options.seconds} s")
            result["single"] = throughput(network, load, options.seconds, 1, SINGLE_CONNECTIONS)
        if not options.quick:
            log_progress("four nodes: overload at five times their capacity")
            result["flood"] = measure_overload(
                network, load, result["settled_per_s"], options.batch
            )
            log_progress(f"four nodes: the leader is killed under load, {options.kills} times")
            gaps = [
                measure_leader_failover(network, load, 1_000, signal.SIGKILL)
                for _ in range(options.kills)
            ]
            result["leader_kill_gap_ms"] = round(max(first_gap for first_gap, _ in gaps), 1)
            result["leader_kill_gaps_ms"] = [round(first_gap, 1) for first_gap, _ in gaps]
            result["further_gap_ms"] = round(max(second_gap for _, second_gap in gaps), 1)
            log_progress("four nodes: the leader is stopped gracefully under load")
            gap, _ = measure_leader_failover(network, load, 1_000, signal.SIGTERM)
            result["hand_over_gap_ms"] = round(gap, 1)
        return result


def measure_single_node(folder: Path, options: argparse.Namespace) -> dict[str, Any]:
    log_progress("one node: full load for 10 s")
    with running_network(folder / "one", 1, options) as (network, load):
        seconds = min(10.0, options.seconds)
        in_flight = options.connections // BANKS
        measurement, _ = measure_throughput(
            network, load, seconds, options.batch, in_flight=in_flight
        )
        return {
            "settled_per_s": round(measurement.settled_per_s, 1),
            "cpu_us_per_tx": round(measurement.cpu_us_per_tx_per_node, 2),
            "cpu_ratio": round(measurement.cpu_ratio, 3),
        }


def measure(folder: Path, options: argparse.Namespace) -> Result:
    result = measure_four_nodes(folder, options)
    return result if options.quick else result | {"one_node": measure_single_node(folder, options)}


def render(result: Result) -> Group:
    """Return a table with one column for each request size, and one with the other figures."""
    runs = [result, *([result["single"]] if "single" in result else [])]
    columns = {f"{run['batch']} per request, {run['connections']} connections": run for run in runs}
    encryption = "" if result["sealed"] else " without encryption at rest"
    title = f"four {result['engine']} nodes at level {result['level']}{encryption}"
    figures = build_figure_table("", ROWS if "flood" in result else ROWS[:1], result)
    return Group(build_run_table(title, columns, THROUGHPUT_ROWS), figures)


def main(words: list[str]) -> int:
    parser = BenchParser("settling", __doc__)
    parser.add_number("--seconds", 30, "length of the full-load measurement", 1)
    parser.add_argument("--engine", choices=("pbft", "raft"), default="pbft")
    parser.add_number("--latency-seconds", 15, "length of the latency measurement")
    parser.add_number("--batch", 200, "payments per request", 1)
    description = "connections under full load, over all nodes; each has one request in flight"
    parser.add_number("--connections", BANKS * IN_FLIGHT, description, BANKS, CONNECTIONS_MAX)
    parser.add_flag("--single", "with --quick, also measure one payment per request")
    parser.add_number("--kills", 3, "number of times to kill the leader")
    parser.add_flag("--plain", "disable encryption at rest, for comparison")
    parser.add_flag("--quick", "measure only latency and one request size")
    parser.add_flag("--keep", "keep the directory with the nodes' logs")
    options = parser.parse_args(words)
    if options.connections % BANKS:
        parser.error(f"--connections must be a multiple of {BANKS}, because the banks share them")
    return run_and_report(measure, render, options)
