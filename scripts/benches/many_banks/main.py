"""Measure one real bank that pays, and is paid by, thirty stand-ins for other banks.

The bank has a books service, a fraud service and gateways, with screening and customer limits. Its
hub uses HTTPS. Every payment has two new parties. The parts compare:

  paying, receiving   the rate with all counterparties and with one
  instant             the same for instant payments, in both directions
  latency             the median at --rate, likewise
  isolation           the other banks' median with and without one that is 3 s late or never answers
  overload            the rate under five times the peak, and the peak
  limited-overload    the same with a gateway on half of a core
  scaling             1, 2 and 4 gateways with --share of a core each; requires --postgres
  fraud               a fraud service of 1, 2 and 4 processes with --share of a core each

The parts that limit a process create cgroups, which requires root. The run fails if a payment is
lost, reported twice or paid twice, or if an ordinary one is declined.
"""

import argparse
from pathlib import Path

import uvloop
from rich.table import Table

from benches.many_banks.comparisons import Comparisons
from benches.many_banks.cpu_limits import find_cgroup_root
from benches.many_banks.real_bank import RealBank, run_real_bank
from benches.many_banks.traffic import start_traffic
from benches.runner import BenchParser, Result, run_and_report
from localnet.errors import ScriptError
from tallystick.server.process.supervisor import tune_garbage_collector

PARTS = {
    "paying": Comparisons.compare_paying,
    "receiving": Comparisons.compare_receiving,
    "latency": Comparisons.compare_latency,
    "overload": Comparisons.compare_overload,
    "limited-overload": Comparisons.compare_limited_overload,
    "instant": Comparisons.compare_instant_payments,
    "isolation": Comparisons.compare_faults,
    "scaling": Comparisons.compare_gateway_counts,
    "fraud": Comparisons.compare_fraud_processes,
}
DEFAULT_PARTS = ("paying", "receiving", "latency", "overload", "instant", "isolation")


async def run_parts(bank: RealBank, options: argparse.Namespace) -> Comparisons:
    async with start_traffic(bank, options.cgroup_root) as traffic:
        comparisons = Comparisons(traffic, options)
        for name, compare in PARTS.items():
            if name in options.parts:
                await compare(comparisons)
        return comparisons


def measure_bank(folder: Path, options: argparse.Namespace) -> list[Result]:
    """Run the parts, and check that the ledger has moved each payment exactly once."""
    with run_real_bank(folder, options) as bank:
        opening_minor = bank.services.fetch_balance_minor()
        tune_garbage_collector()  # a collection of the list's index would stall the hub
        try:
            comparisons = uvloop.run(run_parts(bank, options))
        except (ExceptionGroup, TimeoutError) as error:
            raise ScriptError(f"a run failed: {error!r}") from None
        expected_minor = opening_minor + comparisons.traffic.credited_minor
        if (balance_minor := bank.services.fetch_balance_minor()) != expected_minor:
            raise ScriptError(f"the bank has {balance_minor} cents instead of {expected_minor}")
        return comparisons.rows


def run_benchmark(folder: Path, options: argparse.Namespace) -> Result:
    rows = measure_bank(folder / "network", options)
    return {"banks": options.banks, "postgres": options.postgres, "rows": rows}


def build_table(result: Result) -> Table:
    title = f"{result['banks']} counterparties, {'PostgreSQL' if result['postgres'] else 'SQLite'}"
    table = Table("figure", "base", "value", "ratio", "target", "timed out", title=title)
    for row in result["rows"]:
        keys = "label", "base", "value", "ratio", "target", "timed_out"
        table.add_row(*(str(row[key]) for key in keys))
    return table


def main(words: list[str]) -> int:
    parser = BenchParser("many-banks", __doc__)
    parser.add_argument("--parts", nargs="+", choices=PARTS, default=DEFAULT_PARTS)
    parser.add_number("--banks", 30, "counterparties", 2, 60)
    parser.add_number("--payments", 1_920, "payments per run at full load on a whole core", 1)
    parser.add_number("--in-flight", 480, "those of them that are incomplete at one time", 1, 512)
    parser.add_number("--rounds", 2, "runs of each alternative", 1)
    parser.add_number("--rate", 30, "payments/s for the latency", 1)
    parser.add_number("--seconds", 8, "duration of each run at that rate", 1)
    parser.add_number("--overload-seconds", 60, "duration of each overload", 1)
    parser.add_number("--share", 0.2, "share of a core for each limited process", 0.1, 1)
    parser.add_number("--names", 25_000, "names on the sanctions list", 1)
    parser.add_number("--members", 4, "validators", 1)
    parser.add_flag("--postgres", "use PostgreSQL")
    parser.add_flag("--instant", "set instant = true in every part")
    parser.add_flag("--keep", "keep the network's directory")
    parser.add_argument(
        "--cgroup-root",
        type=Path,
        default=find_cgroup_root(),
        metavar="DIR",
        help="where the cgroups with the CPU controller are mounted (default: %(default)s)",
    )
    options = parser.parse_args(words)
    if "scaling" in options.parts and not options.postgres:
        parser.error("several gateways need PostgreSQL; add --postgres")
    return run_and_report(run_benchmark, build_table, options)
