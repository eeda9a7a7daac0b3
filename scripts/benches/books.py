"""Measure the books service's effect on the nodes, its lag, and its response times.

Four nodes, the load generator and the books service share this machine's CPUs. Intervals with and
without the service alternate, so that drift affects both equally. The service then indexes the
whole ledger from scratch, rebuilds its tables, and is queried about a very busy account
(`benches.busy_books`).
"""

import argparse
import json
import signal
import subprocess
import time
from contextlib import closing
from pathlib import Path
from statistics import fmean
from typing import Any

from rich.console import Console
from rich.table import Table

from benches.busy_books import busy
from benches.load import percentile
from benches.measurement import RATE_MAX, Loader, Sustained, machine, sustained
from benches.runner import show
from localnet.network import BOOKS, TICKS_PER_S, LocalNetwork, ScriptError, tallystick
from tallystick.services.books.rebuild import READER_GRACE_S

ORDER = (False, True, True, False) * 2
"""Whether the books service runs in each interval."""
RATE = 1_000
"""The payments per second at which the lag is measured."""
BATCH = 200
LOOK_S = 0.05


def say(text: str) -> None:
    Console(stderr=True).print(f"[dim]{text}[/]")


def lag(network: LocalNetwork, load: Loader, seconds: int) -> list[float]:
    """Sample how far the books service is behind the nodes at `RATE` payments per second, in
    milliseconds of block time.
    """
    load.ask("sign", count=RATE * (seconds + 4))
    load.send("steady", seconds=seconds + 2, rate=RATE, batch=10, dead="")
    load.answer()
    time.sleep(2.0)
    lags, until = [], time.monotonic() + seconds - 1
    while time.monotonic() < until:
        known = network.status(BOOKS)["time_ms"]
        newest = network.status(network.members[0])["block_time_ms"]
        lags.append(float(max(0, newest - known)))
        time.sleep(LOOK_S)
    load.answer()
    return lags


def beside(network: LocalNetwork, load: Loader, seconds: float) -> dict[bool, list[Sustained]]:
    """Measure full load with and without the books service, alternating as in `ORDER`."""
    found: dict[bool, list[Sustained]] = {False: [], True: []}
    for runs in ORDER:
        if runs and BOOKS not in network.running:
            network.start(BOOKS)
        elif not runs and BOOKS in network.running:
            network.signal(BOOKS, signal.SIGTERM)
        books = network.running.pop(BOOKS, None)  # `Reading` must query only the nodes
        stretch, _ = sustained(network, load, seconds, BATCH, RATE_MAX, warm_up_s=2.0)
        if books is not None:
            network.running[BOOKS] = books
        found[runs].append(stretch)
    return found


def catch_up(network: LocalNetwork, settled_per_s: float) -> dict[str, float]:
    """Measure how fast an empty books service indexes the whole ledger on an idle network.

    Returns the payments per second from the first indexed row, that rate as a multiple of the
    network's throughput, and the follower's CPU time per payment.
    """
    if BOOKS in network.running:
        network.signal(BOOKS, signal.SIGTERM)
    for file in network.folder_of(BOOKS).glob("books.sqlite*"):
        file.unlink()
    network.start(BOOKS)
    until = time.monotonic() + 600
    while not (first := _payments(network)):
        time.sleep(0.01)
        if time.monotonic() > until:
            raise ScriptError("the books service did not start indexing")
    began, used_s = time.monotonic(), _follower_cpu_s(network)
    while _height(network) < network.status(network.members[0])["height"] - 2:
        if time.monotonic() > until:
            raise ScriptError("the books service did not catch up")
        time.sleep(0.05)
    payments = _payments(network) - first
    per_s = payments / (time.monotonic() - began)
    return {
        "caught_up_per_s": round(per_s),
        "times_the_network": round(per_s / settled_per_s, 1),
        "follower_us_per_payment": round(1e6 * (_follower_cpu_s(network) - used_s) / payments, 1),
    }


def _follower_cpu_s(network: LocalNetwork) -> float:
    """Return the CPU seconds used so far by the books service's follower process."""
    server = network.running[BOOKS].pid
    (follower,) = Path(f"/proc/{server}/task/{server}/children").read_text().split()
    fields = Path(f"/proc/{follower}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / TICKS_PER_S


def _height(network: LocalNetwork) -> int:
    """Return the height of the books service, or 0 while it is starting."""
    try:
        return int(network.status(BOOKS)["height"])
    except OSError:
        return 0


def _payments(network: LocalNetwork) -> int:
    """Return the number of indexed payments, read directly from the SQLite file."""
    import sqlite3

    file = network.folder_of(BOOKS) / "books.sqlite"
    try:
        with closing(sqlite3.connect(f"file:{file}?mode=ro", uri=True)) as database:
            found = database.execute("SELECT sum(transactions) FROM v1_blocks").fetchone()
            return int(found[0] or 0)
    except sqlite3.OperationalError:
        return 0


def rebuild(network: LocalNetwork) -> dict[str, float]:
    """Rebuild the tables of the books service, and return the seconds and megabytes per million
    payments.
    """
    config = network.folder_of(BOOKS) / "books.toml"
    network.signal(BOOKS, signal.SIGTERM)
    millions = _payments(network) / 1e6
    size = (network.folder_of(BOOKS) / "books.sqlite").stat().st_size
    run = subprocess.run(
        tallystick("books", "rebuild", "--config", str(config), "--json"),
        capture_output=True,
        text=True,
        check=False,
    )
    if run.returncode:
        raise ScriptError(f"the rebuild failed: {run.stderr.strip()[-500:]}")
    seconds = json.loads(run.stdout)["seconds"]
    return {
        # The final wait for readers of the old tables does not depend on the number of payments.
        "rebuild_s_per_million": round((seconds - READER_GRACE_S) / millions + READER_GRACE_S, 1),
        "disk_mb_per_million": round(size / 1e6 / millions),
        "payments": round(1e6 * millions),
    }


def measure(folder: Path, options: argparse.Namespace) -> dict[str, Any]:
    before = machine()
    network = LocalNetwork.init(folder / "network")
    load = None
    try:
        network.start_all(observer=False)
        network.start(BOOKS)
        network.wait_ready(BOOKS)
        load = Loader(network)
        load.ask("open")
        say(f"{RATE:,} payments per second for {options.seconds} s")
        lags = lag(network, load, options.seconds)
        say(
            f"full load for {len(ORDER)} intervals of {options.seconds} s, with and without the "
            "books service"
        )
        found = beside(network, load, options.seconds)
        rates = {runs: fmean(each.settled_per_s for each in found[runs]) for runs in found}
        load.close()
        load = None
        say("indexing the ledger from scratch")
        caught = catch_up(network, rates[False])
        say("rebuilding the tables")
        rebuilt = rebuild(network)
    finally:
        if load is not None:
            load.close()
        network.stop()
    say(f"querying a busy account with {options.payments:,} payments")
    return {
        "lag_ms": {"p50": percentile(lags, 50), "p95": percentile(lags, 95)},
        "settled_per_s": {"without": round(rates[False]), "with": round(rates[True])},
        "kept": round(rates[True] / rates[False], 3),
        **caught,
        **rebuilt,
        "busy": busy(options.payments, folder),
        "machine": before,
    }


def table(result: dict[str, Any]) -> Table:
    show = Table(
        "figure", "value", "target", title="books service with four nodes", title_justify="left"
    )
    lags, rates = result["lag_ms"], result["settled_per_s"]
    show.add_row(
        f"lag at {RATE:,} payments/s, p50 / p95",
        f"{lags['p50']:,.0f} / {lags['p95']:,.0f} ms",
        "< 1,000 ms",
    )
    show.add_row(
        "throughput with the service ÷ without",
        f"{result['kept']:.2f} ({rates['with']:,} / {rates['without']:,})",
        "≥ 0.95",
    )
    show.add_row(
        "indexing rate ÷ network throughput",
        f"{result['times_the_network']:.1f} ({result['caught_up_per_s']:,} per second)",
        "≥ 3",
    )
    show.add_row("follower CPU time", f"{result['follower_us_per_payment']} µs per payment", "")
    show.add_row(
        "rebuild of a million payments", f"{result['rebuild_s_per_million']:,.0f} s", "< 60 s"
    )
    show.add_row("disk for a million payments", f"{result['disk_mb_per_million']:,} MB", "")
    for name, value in result["busy"].items():
        show.add_row(f"busy account: {name.replace('_', ' ')}", f"{value:,}", "")
    return show


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(
        "bench books", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--seconds", type=int, default=15, help="length of each interval")
    parser.add_argument(
        "--payments", type=int, default=5_000_000, help="number of payments of the busy account"
    )
    parser.add_argument("--json", type=Path, metavar="FILE")
    options = parser.parse_args(arguments)
    return show(measure, table, options)
