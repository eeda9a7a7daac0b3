"""Runs a bank's services in the foreground, until the process gets a stop signal."""

import os
from collections.abc import Callable
from contextlib import AbstractContextManager
from functools import partial
from pathlib import Path

from tallystick.common.child_processes import succeeds_in_fork
from tallystick.deploy.bank.instances import DRAIN_DELAY_S, select_instance
from tallystick.deploy.bank.restore_record import require_new_tokens
from tallystick.deploy.bank.restored_observer import prepare_observer
from tallystick.deploy.bank.runner import SHUTDOWN_S_MAX, BankRunner
from tallystick.deploy.bank.settings import InstanceSettings
from tallystick.node.maintenance.verify.findings import Progress
from tallystick.server.process.log_setup import configure_logging
from tallystick.server.process.supervision_terms import DRAIN_DELAY_VARIABLE
from tallystick.server.process.supervisor import Supervisor, run_service


def run_bank(
    folder: Path,
    instance_name: str,
    report: Callable[[str], None],
    download_display: AbstractContextManager[Progress],
    on_ready: Callable[[InstanceSettings | None], None],
    *,
    with_node: bool,
) -> int:
    """Run one of the bank's instances, by default this machine's, and return the exit code."""
    # The fork keeps the database code out of this process, which runs for months.
    if not succeeds_in_fork(partial(_check_upgrade, folder)):
        _check_upgrade(folder)  # repeated here, to raise its error
    require_new_tokens(folder)
    if instance := select_instance(folder, instance_name):
        os.environ.setdefault(DRAIN_DELAY_VARIABLE, str(DRAIN_DELAY_S))
    if instance is None or instance.node:
        configure_logging("bank", "warning")
        with download_display as progress:
            prepare_observer(folder, report, progress, with_node=with_node)
    runner = BankRunner(folder, report, with_node=with_node, instance=instance)

    async def supervise() -> None:
        await Supervisor().run_task(
            lambda stop: runner.run(stop, partial(on_ready, instance)), grace_s=SHUTDOWN_S_MAX
        )

    return run_service("bank", "warning", supervise)


def _check_upgrade(folder: Path) -> None:
    from tallystick.deploy.bank.upgrade_check import require_confirmed_bank

    require_confirmed_bank(folder)
