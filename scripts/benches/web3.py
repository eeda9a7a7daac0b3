"""Measure the web3 server's JSON-RPC throughput while the network settles payments.

Four nodes, the books service, the web3 server, the load generator and the clients share this
machine's CPUs. On a busy machine, compare the CPU time per request instead of the rate.
"""

import argparse
import json
import time
from functools import partial
from pathlib import Path

from benches.http_load import HttpLoad
from benches.measurement import run_load, run_network
from benches.runner import BenchParser, Result, build_figure_table, run_and_report
from localnet.network import (
    BOOKS,
    OBSERVER,
    LocalNetwork,
    find_free_ports,
    get_first_port,
    tallystick_command,
)
from tallystick.network.ethereum.erc20 import AssetRegistry, Function, pad_address
from tallystick.wallet.transport.network_file import NetworkFile

RATE = 500
"""The background load in payments per second."""
BALANCE_READ_METHODS = ("eth_chainId", "eth_call", "eth_chainId")
"""The requests that one `balanceOf(…).call()` of web3.py sends."""
ROWS = (
    ("requests per second", "{per_s:,}", "3,000"),
    ("latency p50 / p99", "{p50_ms:.1f} / {p99_ms:.1f} ms", ""),
    ("CPU time per request", "{cpu_us} µs", ""),
    ("failed requests", "{failures}", "0"),
)


def build_balance_requests(network: LocalNetwork) -> list[str]:
    """Return the HTTP requests that read each bank's balance."""
    contract = AssetRegistry(NetworkFile.load(network.folder).genesis).contract_address("USD")
    head = (
        f"POST /{network.token(OBSERVER)} HTTP/1.1\r\nHost: web3\r\nContent-Type: application/json"
    )
    requests = []
    for account in network.root_accounts.values():
        data = Function.BALANCE_OF.selector + pad_address(bytes.fromhex(account))
        call = [{"to": f"0x{contract.hex()}", "data": f"0x{data.hex()}"}, "latest"]
        for method in BALANCE_READ_METHODS:
            params = call if method == "eth_call" else []
            body = json.dumps({"jsonrpc": "2.0", "id": 1, "method": method, "params": params})
            requests.append(f"{head}\r\nContent-Length: {len(body)}\r\n\r\n{body}")
    return requests


def measure(folder: Path, options: argparse.Namespace) -> Result:
    network = LocalNetwork.init(folder / "network")
    port = find_free_ports(1, get_first_port() + 1_500)
    config = network.node_folder(BOOKS) / "books.toml"
    command = tallystick_command("web3", "run", "--config", str(config), "--port", str(port))
    job = {"requests": build_balance_requests(network), "connections": options.connections}
    with (
        run_network(network, books=True),
        run_load(network) as load,
        HttpLoad(network, port) as client,
    ):
        server = network.launch("web3", command, folder / "web3.log", announces=True)
        server.wait_for_announcement()
        client.ask("run", seconds=1, **job)
        load.start_steady(RATE, options.seconds + 2)
        time.sleep(1.0)
        started_cpu_s = server.cpu_s()
        stats = client.ask("run", seconds=options.seconds, marker='"result"', **job)
        cpu_s, failures = server.cpu_s() - started_cpu_s, stats["failed"] + stats["refused"]
        return {
            "per_s": round(stats["per_s"]),
            "p50_ms": stats["p50_ms"],
            "p99_ms": stats["p99_ms"],
            "failures": failures,
            "requests": stats["answers"] + failures,
            "cpu_us": round(1e6 * cpu_s / max(1, stats["answers"] + failures)),
            "payments": load.read_reply(),
        }


def main(words: list[str]) -> int:
    parser = BenchParser("web3", __doc__)
    parser.add_number("--seconds", 15, "length of the measurement", 1)
    parser.add_number("--connections", 32, "number of concurrent connections", 1)
    render = partial(build_figure_table, "web3 server", ROWS)
    return run_and_report(measure, render, parser.parse_args(words))
