"""Implements `--join` for `node run` and `observer run`: builds the ledger from the validators'
snapshot before the first start.
"""

import asyncio
import os

from tallystick.cli.ledger.progress_output import ProgressDisplay
from tallystick.cli.operator_support.output import fail, print_line
from tallystick.common.errors import OperationalError
from tallystick.deploy.validator.ledger_download import compute_retention_start_ms, download_ledger
from tallystick.node.config import NodeConfig
from tallystick.node.maintenance.ledger_source import read_guard_record


def join_from_snapshot(settings: NodeConfig, as_json: bool) -> None:
    """Join the network from a snapshot and print the result. Do nothing if a ledger already exists,
    so that `--join` can stay in a systemd unit.
    """
    display = ProgressDisplay(as_json)
    try:
        settings.data.mkdir(mode=0o700, parents=True, exist_ok=True)
        has_signed = read_guard_record(settings) is not None
        # A new bank's books need the block that admitted it, which precedes the snapshot.
        has_books = os.access(settings.source.parent / ".." / "books" / "books.toml", os.F_OK)
        since_ms = compute_retention_start_ms(settings) if has_books else None
        result = asyncio.run(download_ledger(settings, display, has_signed, since_ms))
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
