"""Runs `scripts/demo.py` with the nodes and commands that it starts forked by `ForkServer`."""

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
        server.install()
        return demo.main(sys.argv[1:])
