"""Compares the CPU time of commands and servers, and a bank's memory, with the previous release.

Each release creates its own sandbox. Neither figure includes waiting, so the machine may be busy.
"""

import argparse
import resource
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Final

from benches.comparison import (
    Release,
    Row,
    Samples,
    build_comparison_table,
    compare_releases,
    prepare_releases,
)
from benches.runner import BenchParser, Result, log_progress, run_and_report
from benches.sandbox_runs import run_server, wait_until_ready, write_payment_file
from localnet.network import find_free_ports
from localnet.process_usage import list_process_tree, read_pss_mb, read_tree_cpu_s
from localnet.releases import run_release_command
from tallystick.deploy.bank.services import NODE, SETTINGS_FILES
from tallystick.deploy.sandbox.layout import (
    CENTRAL_BANK,
    OTHER_BANK,
    OWN_BANK,
    PORT_COUNT,
    Sandbox,
)
from tallystick.deploy.settings_edits import apply_edits

SECOND_START: Final = Row("second start", "sandbox", "CPU s", 0.5)
PAYMENT: Final = Row("one payment", "pay", "CPU s", 0.5)
IDLE_SETUP: Final = Row("nothing to change", "bank setup", "CPU s", 0.4)
FILE_ROW: Final = Row("one row of a file", "pay --file", "servers' CPU ms", 0.7)
BANK_MEMORY: Final = Row("a bank's six processes", "bank run", "PSS MB", 0.7)
COMMAND_RUNS: Final = 3
"""How often a short command runs in each round."""


def main(words: list[str]) -> int:
    parser = BenchParser("footprint", __doc__)
    parser.add_number("--rounds", 4, "runs of each release", minimum=1)
    parser.add_number("--rows", 5_000, "rows of the payment file", minimum=1)
    return run_and_report(_compare, build_comparison_table, parser.parse_args(words))


def _compare(folder: Path, options: argparse.Namespace) -> Result:
    releases = prepare_releases(folder)
    for release in releases:
        create_sandbox(release)
    _lift_customer_limit(releases[1])
    workload = partial(measure_footprint, row_count=options.rows)
    return compare_releases(releases, workload, options.rounds)


def create_sandbox(release: Release) -> None:
    log_progress(f"creating a sandbox: {release.name}")
    release.folder.mkdir()
    with run_server(release, "sandbox", f"--base-port={find_free_ports(PORT_COUNT)}") as process:
        wait_until_ready(process)


def _lift_customer_limit(release: Release) -> None:
    """Let Alice pay as fast as in the previous release, or the servers' idle work would count."""
    config = Sandbox.load(release.folder / "sandbox").own.folder / SETTINGS_FILES[NODE]
    config.write_text(apply_edits(config.read_text(), {"customer_requests_per_s": 20_000}))


def measure_footprint(release: Release, row_count: int) -> Samples:
    """Yield this module's rows for a release whose sandbox exists and is stopped."""
    sandbox = Sandbox.load(release.folder / "sandbox")
    payee = sandbox.other.locate_wallet_file("bob", "account").read_text()
    run_command = partial(_measure_command, release, sandbox.own.folder)
    with run_server(release, "sandbox") as process:
        wait_until_ready(process)
        yield SECOND_START, read_tree_cpu_s(process.pid)
        for _ in range(COMMAND_RUNS):
            yield PAYMENT, run_command("pay", payee, "0.01", "EUR", "--as=alice")
            yield IDLE_SETUP, run_command("bank", "setup")
        file = write_payment_file(release.folder, payee, row_count, "EUR")
        start_s = read_tree_cpu_s(process.pid)
        run_command("pay", f"--file={file}", f"--batch={file.stem}", "--as=alice")
        yield FILE_ROW, 1_000 * (read_tree_cpu_s(process.pid) - start_s) / row_count
    yield BANK_MEMORY, _measure_bank_memory(release)


def _measure_command(release: Release, folder: Path, *arguments: str) -> float:
    """Run a command that must succeed, and return its CPU seconds."""
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    run_release_command(release.python, *arguments, cwd=folder)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime


def _measure_bank_memory(release: Release) -> float:
    """Start one of the sandbox's banks as its operator would, and return its memory once ready."""
    with ExitStack() as servers:
        for party in CENTRAL_BANK, OTHER_BANK:
            config = f"--config=sandbox/{party}/node/node.toml"
            servers.enter_context(run_server(release, "node", "run", config))
        bank = servers.enter_context(run_server(release, "bank", "run", f"sandbox/{OWN_BANK}"))
        wait_until_ready(bank)
        return sum(map(read_pss_mb, list_process_tree(bank.pid)))
