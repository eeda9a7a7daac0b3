"""Runs the demos: `./scripts/demo` runs the default one, `./scripts/demo NAME` runs another, and
`./scripts/demo --list` lists them.

A demo is a subclass of `demos.network.Demo` with an entry in `DEMOS`. It creates a network in a
separate directory and stops every process that it started, unless `--keep` is given.
"""

import argparse
import sys
from pathlib import Path

from demos.audit import AuditDemo
from demos.display import DemoConsole
from demos.network import Demo
from demos.production import ProductionDemo
from demos.services import ServicesDemo
from demos.settlement import SettlementDemo
from localnet.errors import ScriptError
from tallystick.wallet.errors import WalletError

DEMOS: dict[str, type[Demo]] = {
    "settlement": SettlementDemo,
    "production": ProductionDemo,
    "services": ServicesDemo,
    "audit": AuditDemo,
}


def format_demo_list() -> str:
    return "\n".join(f"{name:11} {demo.headline}" for name, demo in DEMOS.items())


def parse_options(arguments: list[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        description="Run a Tallystick demo on this machine.",
        epilog=format_demo_list(),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add = parser.add_argument
    names = list(DEMOS)
    add("name", nargs="?", default=names[0], choices=names, metavar="NAME", help="the demo to run")
    add("--list", action="store_true", help="list the demos and exit")
    add("--keep", action="store_true", help="leave the network running and show how to use it")
    add("--quick", action="store_true", help="send fewer payments, where the story allows it")
    add(
        "--engine",
        choices=("pbft", "raft"),
        default="pbft",
        help="consensus engine; raft tolerates crashes but not malicious validators (default: pbft)",
    )
    add("--json", type=Path, metavar="FILE", help="write the summary to FILE as JSON")
    add(
        "--folder",
        type=Path,
        default=Path("tallystick-demo"),
        help="directory for the network's files; recreated on each run (default: ./tallystick-demo)",
    )
    return parser.parse_args(arguments)


def main(arguments: list[str]) -> int:
    options, console = parse_options(arguments), DemoConsole()
    if options.list:
        print(format_demo_list())
        return 0
    try:
        for path in filter(None, (options.folder, options.json)):
            create_parent_directory(path)
        DEMOS[options.name](console, options).run()
    except (ScriptError, WalletError) as error:
        console.print_failure(str(error))
        return 1
    except KeyboardInterrupt:
        console.print_failure("interrupted")
        return 130
    return 0


def create_parent_directory(path: Path) -> None:
    """Create the directories that lead to `path`, or raise `ScriptError`."""
    try:
        path.resolve().parent.mkdir(parents=True, exist_ok=True)
    except OSError as error:
        raise ScriptError(f"cannot create the directory {path.parent}: {error.strerror}") from None


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
