"""Runs `scripts/chaos.py` with the servers and commands that it starts forked by `ForkServer`."""

import sys
from contextlib import closing

import chaos
from tests.fork_server import ForkServer


def main() -> int:
    with closing(ForkServer()) as server:
        server.install()
        return chaos.main(sys.argv[1:])
