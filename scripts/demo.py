"""Runs the demos: `./scripts/demo` runs the default one, `./scripts/demo NAME` runs another, and
`./scripts/demo --list` lists them.

A demo is a function from (stage, options) to an exit status. Each has its own module and an entry
in `DEMOS`. It creates a network in a separate directory and stops every process that it started,
unless `--keep` is given.
"""

import argparse
import sys
from collections.abc import Callable
from pathlib import Path

from demos import (
    audit,
    compliance,
    confidential,
    consortium,
    controls,
    custody,
    disaster,
    dvp,
    fraud,
    holds,
    iso,
    ledger,
    monitoring,
    services,
    settlement,
    settlement_day,
    upgrade,
)
from demos.display import DemoConsole
from localnet.network import ScriptError

DEMOS: dict[str, tuple[str, Callable[[DemoConsole, argparse.Namespace], int]]] = {
    "settlement": (
        "four banks settle a day of payments while the leader crashes",
        settlement.run,
    ),
    "ledger": (
        "recover from a lost payment, a stolen disk and data corruption",
        ledger.run,
    ),
    "disaster": (
        "destroy two of four validators' disks and recover without losing a payment",
        disaster.run,
    ),
    "upgrade": (
        "upgrade from the previous release while payments continue",
        upgrade.run,
    ),
    "consortium": (
        "separate banks found a network, admit a bank, suspend one and rotate keys",
        consortium.run,
    ),
    "confidential": (
        "neutral operators run the validators, and each bank sees only its own payments",
        confidential.run,
    ),
    "waiting": (
        "hold payments for manual review; release, deny or let them expire",
        holds.run,
    ),
    "controls": (
        "limit a customer across accounts, freeze them, enforce a court order",
        controls.run,
    ),
    "compliance": (
        "two banks screen a payroll and pending payments while a validator is killed",
        compliance.run,
    ),
    "monitoring": (
        "monitor a month of payments, seize a blocked amount, and export the case",
        monitoring.run,
    ),
    "custody": (
        "keep keys in an HSM and the root key offline; approve a large payment",
        custody.run,
    ),
    "dvp": (
        "settle a bond against cash while the leader crashes; run an intraday repo",
        dvp.run,
    ),
    "settlement-day": (
        "queue and net payments through a gridlock, a cut-off and the close",
        settlement_day.run,
    ),
    "iso": (
        "exchange ISO 20022 messages, crash a gateway, erase a customer",
        iso.run,
    ),
    "fraud": (
        "train a fraud model, detect money mules, roll back after drift",
        fraud.run,
    ),
    "services": (
        "crash each of a bank's back-end services while payments continue",
        services.run,
    ),
    "audit": (
        "export a month to Parquet, query and verify it, and replay it on Ray",
        audit.run,
    ),
}
DEFAULT_DEMO = "settlement"


def main() -> int:
    parser = argparse.ArgumentParser(
        description="Run a Tallystick demo on this machine.",
        epilog="\n".join(f"  {name:15} {description}" for name, (description, _) in DEMOS.items()),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument(
        "name",
        nargs="?",
        default=DEFAULT_DEMO,
        choices=list(DEMOS),
        help=f"the demo to run (default: {DEFAULT_DEMO})",
    )
    parser.add_argument("--list", action="store_true", help="list the demos and exit")
    parser.add_argument(
        "--keep", action="store_true", help="leave the network running and show how to use it"
    )
    parser.add_argument(
        "--engine",
        choices=("pbft", "raft"),
        default="pbft",
        help="consensus engine; raft tolerates crashes but not malicious validators (default: pbft)",
    )
    parser.add_argument(
        "--json", type=Path, metavar="FILE", help="write the summary to FILE as JSON"
    )
    parser.add_argument(
        "--folder",
        type=Path,
        default=Path("tallystick-demo"),
        help="directory for the network's files; recreated on each run (default: ./tallystick-demo)",
    )
    options = parser.parse_args()
    console = DemoConsole()
    if options.list:
        for name, (description, _) in DEMOS.items():
            console.console.print(f"{name:15} {description}")
        return 0
    try:
        create_parent_directory(options.folder)
        if options.json is not None:
            create_parent_directory(options.json)
        return DEMOS[options.name][1](console, options)
    except ScriptError as error:
        console.print_failure(str(error))
        return 1
    except KeyboardInterrupt:
        console.print_failure("interrupted")
        return 130


def create_parent_directory(path: Path) -> None:
    """Create the directories that lead to `path`, or raise `ScriptError`."""
    try:
        path.resolve().parent.mkdir(parents=True, exist_ok=True)
    except OSError as error:
        raise ScriptError(f"cannot create the directory {path.parent}: {error.strerror}") from None


if __name__ == "__main__":
    sys.exit(main())
