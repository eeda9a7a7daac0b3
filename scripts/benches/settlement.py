"""Measure Tallystick's throughput, latency and CPU cost on this machine.

Four nodes and the load generator share the CPUs, at the latest protocol level, with TLS, AML
limits, receipts and fsync enabled. A full run reports bulk and single requests side by side.

The most comparable figure is `cpu_ratio`: one node's CPU time per transaction, divided by the time
of one signature check in the same nodes and run. Absolute rates vary with the machine. CPU time is
read from /proc, and settled payments from the nodes' metrics.
"""

import argparse
import json
import shutil
import signal
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from rich.console import Console
from rich.table import Table

from benches.measurement import (
    IN_FLIGHT,
    RATE_MAX,
    LoadProcess,
    MetricsSnapshot,
    ThroughputResult,
    describe_machine,
    measure_throughput,
)
from localnet.network import LocalNetwork, ScriptError
from tallystick.server import bounds

RATE_ONE_MAX = 16_000
"""The payments to presign per second of load on a single node, which has the cores to itself."""
LATENCY_RATE = 100
FLOOD_FACTOR = 5
BANKS = 4
SINGLE_CONNECTIONS = 800
"""Connections of the measurement with one payment per request."""
CONNECTIONS_MAX = BANKS * bounds.WAITING_PER_PRINCIPAL_MAX
"""Beyond this, the nodes would refuse the requests of the additional connections."""


def measure_leader_failover(
    network: LocalNetwork, load: LoadProcess, rate: int, stop_signal: signal.Signals
) -> tuple[float, float]:
    """Signal the leader under a load of `rate` payments per second, and return the two longest
    pauses between blocks in milliseconds.
    """
    leader = network.find_leader()
    load.ask("sign", count=rate * 10)
    load.send("steady", seconds=8, rate=rate, batch=max(1, rate // 100), dead=leader)
    load.read_reply()
    time.sleep(1.0)
    network.signal(leader, stop_signal)
    pauses = [*load.read_reply()["pauses_ms"], 0.0, 0.0]
    network.start(leader)
    network.wait_ready(leader)
    return pauses[0], pauses[1]


def measure_overload(
    network: LocalNetwork, load: LoadProcess, peak_per_s: float, batch: int, seconds: float = 12.0
) -> dict[str, Any]:
    """Submit five times the peak throughput `peak_per_s`, and measure the throughput, the refusals
    and the recovery time.
    """
    load.ask("sign", count=int(RATE_MAX * (seconds + 4)))
    load.send("flood", seconds=seconds, rate=int(FLOOD_FACTOR * peak_per_s), batch=batch)
    time.sleep(2.0)
    first_reading = MetricsSnapshot.of(network)
    time.sleep(seconds - 3.0)
    last_reading = MetricsSnapshot.of(network)
    load_stats = load.read_reply()
    settled_per_s = ThroughputResult.from_snapshots(first_reading, last_reading).settled_per_s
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
        network, load, seconds, batch, RATE_MAX, in_flight=connections // BANKS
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
    """Run a network at the latest protocol level, and a load generator with funded accounts."""
    network = LocalNetwork.init(folder, members=members, engine=options.engine)
    if options.plain:
        network.disable_encryption()
    with ExitStack() as stack:
        stack.callback(network.stop)
        network.start_all(observer=False)
        network.raise_to_latest_level()
        load = LoadProcess(network)
        stack.callback(load.close)
        load.ask("open")
        yield network, load


def measure_four_nodes(
    folder: Path, options: argparse.Namespace, log_progress: Any
) -> dict[str, Any]:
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


def measure_single_node(
    folder: Path, options: argparse.Namespace, log_progress: Any
) -> dict[str, Any]:
    log_progress("one node: full load for 10 s")
    with running_network(folder / "one", 1, options) as (network, load):
        seconds = min(10.0, options.seconds)
        in_flight = options.connections // BANKS
        measurement, _ = measure_throughput(
            network, load, seconds, options.batch, RATE_ONE_MAX, in_flight=in_flight
        )
        return {
            "settled_per_s": round(measurement.settled_per_s, 1),
            "cpu_us_per_tx": round(measurement.cpu_us_per_tx_per_node, 2),
            "cpu_ratio": round(measurement.cpu_ratio, 3),
        }


def build_throughput_table(result: dict[str, Any]) -> Table:
    """Return a table with one column for each request size that was measured."""
    runs = [result, *([result["single"]] if "single" in result else [])]
    table = Table(
        "figure",
        *(f"{run['batch']} per request, {run['connections']} connections" for run in runs),
        title=f"four {result['engine']} nodes at level {result['level']}"
        f"{'' if result['sealed'] else ' without encryption at rest'} and the load generator on "
        "this machine",
        title_justify="left",
    )
    for title, pattern in (
        ("settled per second", "{settled_per_s:,.0f}"),
        ("CPU per transaction per node", "{cpu_us_per_tx_per_node:.1f} µs"),
        ("one signature check, inside the nodes", "{signature_check_us:.1f} µs"),
        ("CPU ratio", "{cpu_ratio:.2f}"),
        ("load generator's CPU per transaction", "{load[cpu_us_per_tx]:.1f} µs"),
    ):
        table.add_row(title, *(pattern.format_map(run) for run in runs))
    return table


def build_table(result: dict[str, Any]) -> Table:
    table = Table("figure", "value", "target")
    table.add_row(
        "p50 / p99 at 100 payments/s",
        f"{result['p50_ms']:.1f} / {result['p99_ms']:.1f} ms",
        "≤ 15 / 50 ms",
    )
    if "leader_kill_gap_ms" in result:
        table.add_row(
            "leader killed → next settled block",
            f"{result['leader_kill_gap_ms']:,.0f} ms",
            "≤ 2,000 ms",
        )
        table.add_row("longest pause after that", f"{result['further_gap_ms']:,.0f} ms", "none")
        table.add_row(
            "pause after a graceful leader stop",
            f"{result['hand_over_gap_ms']:,.0f} ms",
            "≤ 250 ms",
        )
        overload = result["flood"]
        table.add_row(
            "throughput under overload ÷ peak", f"{overload['settled_ratio']:.2f}", "≥ 0.8"
        )
        table.add_row("refused with 429 under overload", f"{overload['refused_429']:,}", "> 0")
        table.add_row(
            "first payment after the overload", f"{overload['recovery_ms']:,.0f} ms", "immediate"
        )
    if "one_node" in result:
        single_node = result["one_node"]
        table.add_row(
            "single node",
            f"{single_node['settled_per_s']:,.0f} / s at {single_node['cpu_ratio']:.2f}",
            "",
        )
    return table


def parse_connection_count(text: str) -> int:
    """Parse `--connections`, which the banks share equally."""
    if not text.isdecimal() or int(text) % BANKS or not 0 < int(text) <= CONNECTIONS_MAX:
        raise argparse.ArgumentTypeError(
            f"must be a multiple of {BANKS} between {BANKS} and {CONNECTIONS_MAX}"
        )
    return int(text)


def parse_options(arguments: list[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        "bench", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument(
        "--seconds", type=int, default=30, help="length of the full-load measurement"
    )
    parser.add_argument("--engine", choices=("pbft", "raft"), default="pbft")
    parser.add_argument("--latency-seconds", type=int, default=15)
    parser.add_argument("--batch", type=int, default=200, help="payments per request")
    parser.add_argument(
        "--connections",
        type=parse_connection_count,
        default=BANKS * IN_FLIGHT,
        metavar="N",
        help="connections under full load, over all nodes; each has one request in flight",
    )
    parser.add_argument(
        "--single",
        action="store_true",
        help=f"with --quick, also measure one payment per request on {SINGLE_CONNECTIONS} connections",
    )
    parser.add_argument("--kills", type=int, default=3, help="number of times to kill the leader")
    parser.add_argument(
        "--plain", action="store_true", help="disable encryption at rest, for comparison"
    )
    parser.add_argument(
        "--quick", action="store_true", help="measure only latency and one request size"
    )
    parser.add_argument("--json", type=Path, metavar="FILE")
    parser.add_argument(
        "--keep", action="store_true", help="keep the directory with the nodes' logs"
    )
    return parser.parse_args(arguments)


def main(arguments: list[str]) -> int:
    options = parse_options(arguments)
    console = Console(stderr=True)
    folder = Path(tempfile.mkdtemp(prefix="tallystick-bench-"))
    result: dict[str, Any] = {}
    is_complete = False
    try:

        def log_progress(text: str) -> None:
            console.print(f"[dim]{text}[/]")

        machine_info = describe_machine()
        result = measure_four_nodes(folder, options, log_progress)
        if not options.quick:
            result["one_node"] = measure_single_node(folder, options, log_progress)
        result["machine"] = machine_info
        is_complete = True
    except ScriptError as error:
        console.print(f"[red]bench:[/] {error}\nThe logs are in {folder}")
        return 1
    finally:
        if is_complete and not options.keep:
            shutil.rmtree(folder)
    Console().print(build_throughput_table(result), build_table(result))
    if options.json:
        options.json.write_text(json.dumps(result, indent=1) + "\n")
    return 0
