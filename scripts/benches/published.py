"""Repeat every run of the results table on the manual's Benchmarks page, one at a time.

The runs take several hours, need an idle machine, and some need root. A failed run does not stop
the others. CometBFT's rows are not repeated, because its load generator is a separate program.
"""

import re
import subprocess
import sys
from typing import Final

from benches.runner import BenchParser
from localnet.releases import ROOT

PAGE: Final = ROOT / "docs/reference/benchmarks.md"


def list_runs() -> list[str]:
    """Return the arguments in the last column of the page's results table."""
    table = PAGE.read_text("utf-8").partition("\n## Method\n")[0]
    return re.findall(r"(?m)\| `([^`]+)` \|$", table)


def main(words: list[str]) -> int:
    parser = BenchParser("all", __doc__, has_json=False)
    parser.add_argument("--skip", nargs="+", default=(), metavar="NAME", help="benchmarks to omit")
    skipped = parser.parse_args(words).skip
    runs, failed = [run for run in list_runs() if run.split()[0] not in skipped], []
    for arguments in runs:
        print(f"\n$ ./scripts/bench {arguments}", flush=True)
        command = [sys.executable, str(ROOT / "scripts/bench.py"), *arguments.split()]
        if subprocess.run(command, check=False).returncode:
            failed.append(arguments)
    if failed:
        print(f"{len(failed)} of {len(runs)} runs failed:", *failed, sep="\n  ")
    return int(bool(failed))
