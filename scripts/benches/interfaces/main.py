"""Times each feature through each interface that offers it, on a small and a large input.

The benchmark starts one sandbox, and a Kafka broker for the relay. It runs every case on its small
input twice and keeps the second result, and then runs every case on its large input. Names,
customers and ids are new in each run. A case must get the right result for every item, or the
benchmark fails.

The CPU time is that of the client and all of the sandbox's processes, until they are idle again. It
includes their idle work during the call, and excludes the broker. The last column is the CPU
time that each further item adds. Commands and the relay start a process for each call. Requests for
pages and routes open a new TLS connection. The elapsed times need an idle machine.
"""

import argparse
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Final

from rich.table import Table

from benches.comparison import Release
from benches.interfaces.cases import Feature, Interface
from benches.interfaces.commands import COMMANDS
from benches.interfaces.javascript_sdk import NPM
from benches.interfaces.pages import PAGES
from benches.interfaces.python_sdk import PYTHON
from benches.interfaces.relay import RELAY
from benches.interfaces.routes import ROUTES
from benches.interfaces.site import Site
from benches.interfaces.web3_provider import WEB3
from benches.runner import BenchParser, Result, log_progress, run_and_report
from benches.sandbox_runs import run_server, wait_until_ready
from localnet.errors import ScriptError
from localnet.network import find_free_ports
from localnet.releases import CURRENT_PYTHON
from tallystick.deploy.sandbox.layout import PORT_COUNT, Sandbox

INTERFACES: Final = {
    interface.name: interface for interface in (COMMANDS, PYTHON, NPM, ROUTES, PAGES, WEB3, RELAY)
}


def main(words: list[str]) -> int:
    parser = BenchParser("interfaces", __doc__)
    names = list(INTERFACES)
    parser.add_argument("--only", nargs="+", choices=names, default=names, help="the interfaces")
    return run_and_report(_measure_sandbox, build_table, parser.parse_args(words))


def _measure_sandbox(folder: Path, options: argparse.Namespace) -> Result:
    log_progress("creating a sandbox")
    release = Release("this checkout", CURRENT_PYTHON, folder)
    port = f"--base-port={find_free_ports(PORT_COUNT)}"
    with run_server(release, "sandbox", port) as process, ExitStack() as resources:
        wait_until_ready(process)
        site = Site(Sandbox.load(folder / "sandbox"), resources)
        return measure_interfaces(site, [INTERFACES[name] for name in options.only])


def measure_interfaces(site: Site, interfaces: Sequence[Interface]) -> Result:
    """Return a row for each case, and the reason for each skipped interface."""
    skipped = {
        interface.name: reason for interface in interfaces if (reason := interface.find_missing())
    }
    cases = [
        (interface, feature)
        for interface in interfaces
        if interface.name not in skipped
        for feature in interface.cases
    ]
    # Histories only grow, so the cases run in the order of their sizes.
    runs = sorted(
        ((size, case) for case in cases for size in (case[1].small, case[1].small, case[1].large)),
        key=lambda run: run[0],
    )
    figures = {
        (case[0].name, case[1], size): _measure_case(site, *case, size) for size, case in runs
    }
    rows = []
    for interface, feature in sorted(cases, key=lambda case: case[1].name):
        small, large = (
            figures[interface.name, feature, size] for size in (feature.small, feature.large)
        )
        item_ms = (large["cpu_ms"] - small["cpu_ms"]) / (feature.large - feature.small)
        names = {"feature": feature.name, "interface": interface.name}
        rows.append(names | {"small": small, "large": large, "item_cpu_ms": item_ms})
    return {"rows": rows, "skipped": skipped}


def _measure_case(site: Site, interface: Interface, feature: Feature, size: int) -> Result:
    label = f"{feature.name}, {interface.name}"
    log_progress(f"{label}: {size:,}")
    if (confirmed := interface.cases[feature](site, size)) != size:
        raise ScriptError(f"{label}: expected {size:,} right results, but got {confirmed:,}")
    return {"items": size, "elapsed_ms": site.stopwatch.elapsed_ms, "cpu_ms": site.stopwatch.cpu_ms}


def build_table(result: Result) -> Table:
    caption = "\n".join(f"Skipped {name}: {reason}" for name, reason in result["skipped"].items())
    headings = "small", "ms", "CPU ms", "large", "ms", "CPU ms", "CPU ms per item"
    table = Table("feature", "interface", *headings, caption=caption, caption_justify="left")
    for row in result["rows"]:
        figures = (f"{value:,.0f}" for size in ("small", "large") for value in row[size].values())
        table.add_row(row["feature"], row["interface"], *figures, f"{row['item_cpu_ms']:,.2f}")
    return table
