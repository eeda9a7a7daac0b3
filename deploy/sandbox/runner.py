"""Creates a sandbox if necessary, and runs its processes until it is cancelled."""

import asyncio
import shutil
import socket
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Final

from tallystick.common.child_processes import tallystick_command
from tallystick.common.errors import OperationalError
from tallystick.common.path_checks import find_paths, path_exists
from tallystick.deploy.bank.runner import BankRunner
from tallystick.deploy.bank.services import NODE, list_services
from tallystick.deploy.sandbox import port_change, provisioning
from tallystick.deploy.sandbox.forked_service import ForkedService
from tallystick.deploy.sandbox.founding import HOST
from tallystick.deploy.sandbox.funding import has_rtgs, run_rtgs
from tallystick.deploy.sandbox.layout import PARTIES, PORT_COUNT, Sandbox
from tallystick.deploy.sandbox.seed_data import seed_payments
from tallystick.deploy.sandbox.simulated_hub import SimulatedHub
from tallystick.deploy.sandbox.upgrade import upgrade_sandbox
from tallystick.deploy.sandbox.web_proxy import serve_pages
from tallystick.node.storage.folder_lock import IN_USE, FolderInUse, FolderLock
from tallystick.wallet.errors import WalletError

START_S_MAX: Final = 300


@contextmanager
def lock_sandbox(folder: Path, base_port: int | None, *, reset: bool) -> Iterator[Sandbox]:
    """Lock the folder, and delete a sandbox that is incomplete or is to be reset.

    Raises `OperationalError`, and deletes nothing, if the folder contains something other than a
    sandbox, or if the sandbox cannot start.
    """
    is_new = all(path.name == IN_USE for path in find_paths(folder, "*"))
    sandbox = Sandbox(folder.resolve()) if is_new else Sandbox.load(folder)
    try:
        lock = FolderLock(folder)
    except FolderInUse as error:
        message = f"the sandbox in {folder} is already running, as process {error.holder}"
        raise OperationalError(message) from None
    with lock:
        sandbox.is_complete &= not reset
        has_new_ports = base_port not in (None, sandbox.base_port)
        sandbox.is_moving = sandbox.is_complete and (sandbox.is_moving or has_new_ports)
        sandbox.base_port = base_port or sandbox.base_port
        _check_ports(sandbox.base_port)
        sandbox.save()
        data = () if sandbox.is_complete else (*PARTIES, "exchange")
        for path in filter(path_exists, (sandbox.links_folder, *map(folder.joinpath, data))):
            shutil.rmtree(path)
        yield sandbox


def _check_ports(base_port: int) -> None:
    for port in range(base_port, base_port + PORT_COUNT):
        try:
            socket.create_server((HOST, port)).close()
        except OSError:
            raise OperationalError(
                f"port {port} is in use; stop that program, or move the sandbox with --base-port"
            ) from None


class SandboxRunner:
    """Runs one sandbox. `report` receives the progress, and later the services' events."""

    def __init__(
        self, sandbox: Sandbox, report: Callable[[str], None], allowed_hosts: Collection[str] = ()
    ) -> None:
        self._sandbox, self._report = sandbox, report
        self._allowed_hosts = allowed_hosts
        self._tasks = asyncio.TaskGroup()
        self._nodes: list[ForkedService] = []
        self._is_serving = False

    async def run(self, on_ready: Callable[[], None]) -> None:
        """Run until cancelled. Raise `OperationalError` if a part fails."""
        try:
            async with self._tasks:
                await self._start()
                if has_rtgs(self._sandbox):
                    self._tasks.create_task(run_rtgs(self._sandbox))
                async with serve_pages(self._sandbox, self._allowed_hosts):
                    on_ready()
                    self._is_serving = True
                    try:
                        await SimulatedHub(self._sandbox, self._report).run()
                    finally:
                        self._is_serving = False
        except ExceptionGroup as errors:
            raise errors.exceptions[0] from None
        finally:
            await asyncio.gather(*(node.stop() for node in self._nodes))

    async def _start(self) -> None:
        sandbox = self._sandbox
        if sandbox.is_complete:
            await self._resume_network()
            await self._start_banks()
            return
        self._report("Founding a network and setting up two banks…")
        try:
            await provisioning.found_network(sandbox, self._start_nodes)
            await provisioning.set_up_banks(sandbox)
            await self._start_banks()
            self._report("Adding customers and payments…")
            await provisioning.fund_accounts(sandbox)
        except WalletError as error:
            raise OperationalError(f"cannot set up the sandbox: {error.message}") from None
        await seed_payments(sandbox)
        sandbox.is_complete = True
        sandbox.save()

    async def _resume_network(self) -> None:
        """Start an existing sandbox's nodes, and bring it to this release and to its new ports."""
        sandbox = self._sandbox
        if sandbox.is_moving:
            self._report(f"Moving to the ports from {sandbox.base_port}…")
            port_change.write_ports(sandbox)
        self._start_nodes()
        try:
            async with asyncio.timeout(START_S_MAX):
                await self._wait_for_nodes()
                await upgrade_sandbox(sandbox, self._report)
                if sandbox.is_moving:
                    await port_change.announce_gateways(sandbox)
        except (TimeoutError, WalletError) as error:
            logs = sandbox.folder / "*/node/node.log"
            raise OperationalError(f"the nodes are not ready; see {logs}, and retry") from error
        sandbox.is_moving = False
        sandbox.save()

    async def _wait_for_nodes(self) -> None:
        for party in PARTIES:
            node = list_services(self._sandbox.folder / party)[NODE]
            while await asyncio.to_thread(node.fetch_problems) != []:  # noqa: ASYNC110  # no event
                await asyncio.sleep(0.25)

    def _start_nodes(self) -> None:
        for party in PARTIES:
            self._tasks.create_task(self._run_node(self._sandbox.folder / party / "node"))

    async def _run_node(self, folder: Path) -> None:
        command = tallystick_command("node", "run", "--config", str(folder / "node.toml"))
        node = ForkedService(command, folder, folder / "node.log")
        self._nodes.append(node)
        while node.exit_code is None:  # noqa: ASYNC110  # the process has no event
            await asyncio.sleep(0.5)
        raise OperationalError(f"the node in {folder} {node.describe_exit()}")

    async def _start_banks(self) -> None:
        self._report("Starting the banks' services…")
        readiness = {bank: asyncio.Event() for bank in (self._sandbox.own, self._sandbox.other)}
        runners = {}
        for bank, ready in readiness.items():
            report = partial(self._report_event, bank.name)
            report_failure = partial(self._report_event, bank.name, is_failure=True)
            runner = runners[bank] = BankRunner(
                bank.folder,
                report,
                with_node=False,
                report_failure=report_failure,
                process_type=ForkedService,
            )
            self._tasks.create_task(runner.run(asyncio.Event(), ready.set))
        try:
            async with asyncio.timeout(START_S_MAX):
                for ready in readiness.values():
                    await ready.wait()
        except TimeoutError:
            bank = next(bank for bank, ready in readiness.items() if not ready.is_set())
            raise OperationalError(
                f"{bank.name} is not ready ({runners[bank].describe_problems()}); see "
                f"{bank.folder / 'run/*.log'}, or use --reset"
            ) from None

    def _report_event(self, bank: str, event: str, *, is_failure: bool = False) -> None:
        if self._is_serving or is_failure:  # a start reports only failures
            self._report(f"{bank}: {event}")
