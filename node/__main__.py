"""Entry point for `python -m tallystick.node run --config node.toml`, which runs a node without the
rest of the CLI.
"""

import atexit
import gc

from tallystick.cli.node.commands import node_app

if __name__ == "__main__":
    gc.set_threshold(50_000)  # with the default, collections take a tenth of the import time
    atexit.register(gc.freeze)  # nothing needs to be collected at exit
    node_app()
