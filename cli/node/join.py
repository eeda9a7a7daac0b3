"""Implements `--join` for `node run` and `observer run`: builds the ledger from the validators'
snapshot before the first start.
"""

from tallystick.cli.ledger.progress_output import ProgressDisplay
from tallystick.cli.operator_support.output import fail, print_line
from tallystick.common.errors import OperationalError
from tallystick.deploy.validator.ledger_download import join_network
from tallystick.node.config import NodeConfig


def join_from_snapshot(settings: NodeConfig, as_json: bool) -> None:
    """Join the network from a snapshot and print the result. Do nothing if a ledger already exists,
    so that `--join` can stay in a systemd unit.
    """
    display = ProgressDisplay(as_json)
    try:
        result = join_network(settings, display)
    except (OSError, OperationalError) as error:
        display.finish()
        fail(str(error))
    seconds = display.finish()
    if result is not None:
        document = {
            "joined": result.height,
            "state_root": result.state_root.hex(),
            "seconds": seconds,
        }
        message = (
            f"{settings.name} joined at height {result.height:,} in {seconds:.1f} s,"
            f" state root {result.state_root.hex()}"
        )
        print_line(as_json, document, message)
