"""Gives a bank's observer the ledger that it lacks after a restore."""

import asyncio
from collections.abc import Callable
from pathlib import Path
from typing import Final

from tallystick.common.path_checks import path_exists
from tallystick.deploy.bank.services import NODE, SETTINGS_FILES, list_services
from tallystick.node.config import load_config as load_node
from tallystick.node.maintenance.verify.findings import Progress, ignore_progress

_VALIDATOR_TIMEOUT_S: Final = 60.0


def prepare_observer(
    folder: Path,
    report: Callable[[str], None],
    progress: Progress = ignore_progress,
    *,
    with_node: bool,
) -> None:
    """Download a snapshot for an observer that has no ledger, if the validators have pruned."""
    config = folder / SETTINGS_FILES[NODE]
    node = load_node(config, files=False) if path_exists(config) else None
    if node is None or node.role != "observer":
        return
    if not with_node:
        if list_services(folder)[NODE].fetch_problems() is None:
            report(
                "warning: your observer does not respond, and the books service gets its blocks "
                "from it. Start the observer, or omit --no-node"
            )
        return
    if path_exists(node.data / "ledger"):
        return
    # These import most of a node, which `bank run` would otherwise always keep in memory.
    from tallystick.deploy.founding.node_process import is_node_running, needs_snapshot
    from tallystick.deploy.validator.ledger_download import (
        compute_retention_start_ms,
        download_ledger,
    )

    if is_node_running(config):
        return
    report("node: the observer has no ledger, and downloads it from the validators")
    if asyncio.run(needs_snapshot(config, _VALIDATOR_TIMEOUT_S, lambda _: None)):
        asyncio.run(download_ledger(node, progress, False, compute_retention_start_ms(node)))
