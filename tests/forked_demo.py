"""Runs `scripts/demo.py` with the nodes and commands that it starts forked by `ForkServer`."""

import subprocess
import sys
from contextlib import closing

import demo
from recorded_costs import ROOT
from tests.fork_server import ForkServer

_BOOTSTRAP = (
    f"import sys; sys.path[:0] = {[str(ROOT / 'scripts'), str(ROOT)]}; "
    "from tests.forked_demo import main; sys.exit(main())"
)
COMMAND = (sys.executable, "-P", "-c", _BOOTSTRAP)
"""Takes the arguments of `./scripts/demo`, except `--keep`."""


def main() -> int:
    with closing(ForkServer()) as server:
        subprocess._fork_exec = server.fork_exec
        subprocess._USE_POSIX_SPAWN = False
        return demo.main(sys.argv[1:])
