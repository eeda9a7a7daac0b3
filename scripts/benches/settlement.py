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

from benches.measurement import IN_FLIGHT, RATE_MAX, Loader, Reading, Sustained, machine, sustained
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


def end_leader(
    network: LocalNetwork, load: Loader, rate: int, how: signal.Signals
) -> tuple[float, float]:
    """Signal the leader under a load of `rate` payments per second, and return the two longest
    pauses between blocks in milliseconds.
    """
    leader = network.leader()
    load.ask("sign", count=rate * 10)
    load.send("steady", seconds=8, rate=rate, batch=max(1, rate // 100), dead=leader)
    load.answer()
    time.sleep(1.0)
    network.signal(leader, how)
    pauses = [*load.answer()["pauses_ms"], 0.0, 0.0]
    network.start(leader)
    network.wait_ready(leader)
    return pauses[0], pauses[1]


def flood(
    network: LocalNetwork, load: Loader, best: float, batch: int, seconds: float = 12.0
) -> dict[str, Any]:
    """Submit five times the peak throughput `best`, and measure the throughput, the refusals and
    the recovery time.
    """
    load.ask("sign", count=int(RATE_MAX * (seconds + 4)))
    load.send("flood", seconds=seconds, rate=int(FLOOD_FACTOR * best), batch=batch)
    time.sleep(2.0)
    first = Reading.of(network)
    time.sleep(seconds - 3.0)
    last = Reading.of(network)
    facts = load.answer()
    settled_per_s = Sustained.between(first, last).settled_per_s
    return {
        "offered_per_s": round(facts["offered_per_s"]),
        "refused_429": facts["refused"],
        "settled_per_s": round(settled_per_s, 1),
        "settled_ratio": round(settled_per_s / best, 3),
        "recovery_ms": round(facts["recovery_ms"], 1),
    }


def throughput(
    network: LocalNetwork, load: Loader, seconds: float, batch: int, connections: int
) -> dict[str, Any]:
    """Measure the rate and CPU cost while each connection sends requests of `batch` payments."""
    full, facts = sustained(network, load, seconds, batch, RATE_MAX, in_flight=connections // BANKS)
    return {
        "batch": batch,
        "connections": connections,
        "settled_per_s": round(full.settled_per_s, 1),
        "cpu_us_per_tx_per_node": round(full.cpu_us_per_tx_per_node, 2),
        "signature_check_us": round(full.signature_check_us, 2),
        "cpu_ratio": round(full.cpu_ratio, 3),
        "whole_check_us": round(full.check_us, 2),
        "load": facts,
    }


@contextmanager
def started(
    folder: Path, members: int, options: argparse.Namespace
) -> Iterator[tuple[LocalNetwork, Loader]]:
    """Run a network at the latest protocol level, and a load generator with funded accounts."""
    network = LocalNetwork.init(folder, members=members, engine=options.engine)
    if options.plain:
        network.disable_encryption()
    with ExitStack() as running:
        running.callback(network.stop)
        network.start_all(observer=False)
        network.raise_to_latest_level()
        load = Loader(network)
        running.callback(load.close)
        load.ask("open")
        yield network, load


def measure_four(folder: Path, options: argparse.Namespace, say: Any) -> dict[str, Any]:
    with started(folder / "four", 4, options) as (network, load):
        say(f"four nodes: {LATENCY_RATE} payments per second for {options.latency_seconds} s")
        load.ask("sign", count=LATENCY_RATE * (options.latency_seconds + 3))
        load.ask("paced", seconds=2, rate=LATENCY_RATE)
        calm = load.ask("paced", seconds=options.latency_seconds, rate=LATENCY_RATE)
        say(f"four nodes: full load for {options.seconds} s")
        result = throughput(network, load, options.seconds, options.batch, options.connections) | {
            "p50_ms": round(calm["p50_ms"], 2),
            "p99_ms": round(calm["p99_ms"], 2),
            "engine": options.engine,
            "sealed": not options.plain,
            "level": network.statuses()[0]["level"],
        }
        if options.single or not options.quick:
            say(f"four nodes: one payment per request for {options.seconds} s")
            result["single"] = throughput(network, load, options.seconds, 1, SINGLE_CONNECTIONS)
        if not options.quick:
            say("four nodes: overload at five times their capacity")
            result["flood"] = flood(network, load, result["settled_per_s"], options.batch)
            say(f"four nodes: the leader is killed under load, {options.kills} times")
            gaps = [end_leader(network, load, 1_000, signal.SIGKILL) for _ in range(options.kills)]
            result["leader_kill_gap_ms"] = round(max(first for first, _ in gaps), 1)
            result["leader_kill_gaps_ms"] = [round(first, 1) for first, _ in gaps]
            result["further_gap_ms"] = round(max(second for _, second in gaps), 1)
            say("four nodes: the leader is stopped gracefully under load")
            gap, _ = end_leader(network, load, 1_000, signal.SIGTERM)
            result["hand_over_gap_ms"] = round(gap, 1)
        return result


def measure_one(folder: Path, options: argparse.Namespace, say: Any) -> dict[str, Any]:
    say("one node: full load for 10 s")
    with started(folder / "one", 1, options) as (network, load):
        seconds, in_flight = min(10.0, options.seconds), options.connections // BANKS
        full, _ = sustained(
            network, load, seconds, options.batch, RATE_ONE_MAX, in_flight=in_flight
        )
        return {
            "settled_per_s": round(full.settled_per_s, 1),
            "cpu_us_per_tx": round(full.cpu_us_per_tx_per_node, 2),
            "cpu_ratio": round(full.cpu_ratio, 3),
        }


def throughput_table(result: dict[str, Any]) -> Table:
    """Return a table with one column for each request size that was measured."""
    runs = [result, *([result["single"]] if "single" in result else [])]
    show = Table(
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
        show.add_row(title, *(pattern.format_map(run) for run in runs))
    return show


def table(result: dict[str, Any]) -> Table:
    show = Table("figure", "value", "target")
    show.add_row(
        "p50 / p99 at 100 payments/s",
        f"{result['p50_ms']:.1f} / {result['p99_ms']:.1f} ms",
        "≤ 15 / 50 ms",
    )
    if "leader_kill_gap_ms" in result:
        show.add_row(
            "leader killed → next settled block",
            f"{result['leader_kill_gap_ms']:,.0f} ms",
            "≤ 2,000 ms",
        )
        show.add_row("longest pause after that", f"{result['further_gap_ms']:,.0f} ms", "none")
        show.add_row(
            "pause after a graceful leader stop",
            f"{result['hand_over_gap_ms']:,.0f} ms",
            "≤ 250 ms",
        )
        flooded = result["flood"]
        show.add_row("throughput under overload ÷ peak", f"{flooded['settled_ratio']:.2f}", "≥ 0.8")
        show.add_row("refused with 429 under overload", f"{flooded['refused_429']:,}", "> 0")
        show.add_row(
            "first payment after the overload", f"{flooded['recovery_ms']:,.0f} ms", "immediate"
        )
    if "one_node" in result:
        one = result["one_node"]
        show.add_row(
            "single node", f"{one['settled_per_s']:,.0f} / s at {one['cpu_ratio']:.2f}", ""
        )
    return show


def connection_count(text: str) -> int:
    """Parse `--connections`, which the banks share equally."""
    if not text.isdecimal() or int(text) % BANKS or not 0 < int(text) <= CONNECTIONS_MAX:
        raise argparse.ArgumentTypeError(
            f"must be a multiple of {BANKS} between {BANKS} and {CONNECTIONS_MAX}"
        )
    return int(text)


def options_of(arguments: list[str]) -> argparse.Namespace:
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
        type=connection_count,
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
    options = options_of(arguments)
    console = Console(stderr=True)
    folder = Path(tempfile.mkdtemp(prefix="tallystick-bench-"))
    result: dict[str, Any] = {}
    complete = False
    try:

        def say(text: str) -> None:
            console.print(f"[dim]{text}[/]")

        before = machine()
        result = measure_four(folder, options, say)
        if not options.quick:
            result["one_node"] = measure_one(folder, options, say)
        result["machine"] = before
        complete = True
    except ScriptError as trouble:
        console.print(f"[red]bench:[/] {trouble}\nThe logs are in {folder}")
        return 1
    finally:
        if complete and not options.keep:
            shutil.rmtree(folder)
    Console().print(throughput_table(result), table(result))
    if options.json:
        options.json.write_text(json.dumps(result, indent=1) + "\n")
    return 0
