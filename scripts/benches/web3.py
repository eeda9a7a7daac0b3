"""Measure the web3 server's JSON-RPC throughput while the network settles payments.

Four nodes, the books service, the web3 server, the load generator and the clients share this
machine's CPUs. On a busy machine, compare the CPU time per request instead of the rate.
"""

import argparse
import time
from pathlib import Path
from typing import Any

from rich.table import Table

from benches.measurement import BenchProcess, LoadProcess, describe_machine
from benches.runner import run_and_report
from localnet.network import (
    BOOKS,
    LocalNetwork,
    find_free_ports,
    tallystick_command,
)

RATE = 500
"""The background load in payments per second."""
TARGET_PER_S = 3_000
WEB3_SERVER = "web3"


def start_web3_server(network: LocalNetwork) -> int:
    """Start `tallystick web3 run`, wait until it responds, and return its port."""
    port = find_free_ports(1, first=20_000)
    log_path = network.folder / "web3.log"
    config = network.node_folder(BOOKS) / "books.toml"
    command = tallystick_command("web3", "run", "--config", str(config), "--port", str(port))
    network.launch(WEB3_SERVER, command, log_path, announces=True).wait_for_announcement()
    return port


def measure(folder: Path, options: argparse.Namespace) -> dict[str, Any]:
    machine_info = describe_machine()
    network = LocalNetwork.init(folder / "network")
    load = rpc_client = None
    try:
        network.start_all(observer=False)
        network.start(BOOKS)
        network.wait_ready(BOOKS)
        load = LoadProcess(network)
        load.ask("open")
        port = start_web3_server(network)
        rpc_client = BenchProcess("benches.json_rpc", network.folder)
        rpc_client.ask("open", port=port, connections=options.connections)
        rpc_client.ask("ask", seconds=1)
        load.ask("sign", count=RATE * (options.seconds + 3))
        load.send("steady", seconds=options.seconds + 2, rate=RATE, batch=10, dead="")
        load.read_reply()
        time.sleep(1.0)
        cpu_s = network.cpu_s(WEB3_SERVER)
        rpc_stats = rpc_client.ask("ask", seconds=options.seconds)
        cpu_s = network.cpu_s(WEB3_SERVER) - cpu_s
        payment_stats = load.read_reply()
    finally:
        for helper in (load, rpc_client):
            if helper is not None:
                helper.close()
        network.stop()
    cpu_us = round(1e6 * cpu_s / max(1, rpc_stats["requests"]))
    return {**rpc_stats, "cpu_us": cpu_us, "payments": payment_stats, "machine": machine_info}


def build_table(result: dict[str, Any]) -> Table:
    table = Table("figure", "value", "target", title="web3 server", title_justify="left")
    table.add_row("requests per second", f"{result['per_s']:,}", f"{TARGET_PER_S:,}")
    table.add_row("latency p50 / p99", f"{result['p50_ms']:.1f} / {result['p99_ms']:.1f} ms", "")
    table.add_row("CPU time per request", f"{result['cpu_us']} µs", "")
    table.add_row("failed requests", str(result["failures"]), "0")
    return table


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(
        "bench web3", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--seconds", type=int, default=15, help="length of the measurement")
    parser.add_argument(
        "--connections", type=int, default=32, help="number of concurrent connections"
    )
    parser.add_argument("--json", type=Path, metavar="FILE")
    options = parser.parse_args(arguments)
    return run_and_report(measure, build_table, options)
