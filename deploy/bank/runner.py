"""Supervises a bank's services for `tallystick bank run`.

A node that is already running is left alone, because other banks depend on it. Whenever no process
holds its data folder, as after a reboot, it is started and supervised like the other services.
"""

import asyncio
import re
import time
from collections.abc import Callable, Collection
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from shlex import quote
from typing import Final

from tallystick.common.atomic_files import write_output
from tallystick.common.child_processes import tallystick_command
from tallystick.common.errors import OperationalError, require_present
from tallystick.common.path_checks import find_paths
from tallystick.deploy.bank.instances import write_instance_settings
from tallystick.deploy.bank.service_process import STOP_TIMEOUT_S, ServiceProcess
from tallystick.deploy.bank.services import (
    NODE,
    RESERVE,
    RUN_FOLDER,
    SETTINGS_FILES,
    BankService,
    list_services,
)
from tallystick.deploy.bank.settings import InstanceSettings
from tallystick.node.config import load_config as load_node
from tallystick.node.storage.folder_lock import FolderInUse, FolderLock
from tallystick.server.process.supervision_terms import LIST_PROBLEM
from tallystick.server.process.supervisor import EXIT_HALTED

TICK_S: Final = 0.25
READY_PROBE_INTERVAL_S: Final = 5.0
"""How often a service that was ready is asked again."""
RESTART_DELAY_S: Final = 1.0
"""The delay before a restart. It doubles up to `RESTART_DELAY_S_MAX`, and starts over once a
service has run for that long.
"""
RESTART_DELAY_S_MAX: Final = 30.0
START_ATTEMPTS: Final = 4
"""Failures after which the command gives up, if the service has never responded and the bank has
never been ready. The delays between them let the services of a killed predecessor end.
"""
SHUTDOWN_S_MAX: Final = (len(SETTINGS_FILES) + 1) * STOP_TIMEOUT_S
SETTINGS_QUIET_S: Final = 2.0
"""How long changed settings must stay the same, because `bank setup` writes several files."""


@dataclass(slots=True)
class _Supervised:
    service: BankService
    process: ServiceProcess | None = None
    problems: list[str] | None = None
    """The last result of `fetch_problems`."""
    has_responded: bool = False
    is_halted: bool = False
    failures: int = 0
    start_at_s: float = 0.0
    probe_at_s: float = 0.0

    @property
    def is_ready(self) -> bool:
        """A reserve service that has stopped itself counts, because it waits for an operator."""
        return self.problems is not None if self.service.name == RESERVE else self.problems == []

    @property
    def has_started(self) -> bool:
        """Whether the services that follow it may start. The gateway does not wait for sanctions
        lists, because it must fetch the messages that a restore has lost before officers decide.
        """
        return self.is_ready or self.problems == [LIST_PROBLEM]


class BankRunner:
    """Keeps the services in a bank's folder running. `report` receives a line for each event.

    If `report_failure` is given, it receives the services' failures instead.
    """

    def __init__(
        self,
        folder: Path,
        report: Callable[[str], None],
        *,
        with_node: bool,
        instance: InstanceSettings | None = None,
        report_failure: Callable[[str], None] | None = None,
        process_type: type[ServiceProcess] = ServiceProcess,
    ) -> None:
        self._instance, self._process_type = instance, process_type
        self._report_failure = report_failure or report
        self._folder, self._report, self._with_node = folder, report, with_node
        self._settings = self._seen_settings = self._read_settings()
        self._seen_at_s = 0.0
        self._services = {name: _Supervised(entry) for name, entry in self._list_services().items()}
        self._was_ready = False
        node = self._services.get(NODE)
        self._node_data = None if node is None else load_node(node.service.config, files=False).data
        self._last_halt = self._find_last_halt()

    async def run(self, stop: asyncio.Event, on_ready: Callable[[], None]) -> None:
        """Run until `stop` is set. Call `on_ready` when all services are first ready, and again
        after new settings.

        Raises:
            OperationalError: The bank is already running, or a service cannot start.
        """
        lock = lock_run_folder(self._folder, self._instance)
        is_announced = False
        try:
            while not stop.is_set():
                if await self._apply_new_settings():
                    is_announced = False
                for entry in self._services.values():
                    await self._supervise(entry)
                if not is_announced and all(entry.is_ready for entry in self._services.values()):
                    is_announced = self._was_ready = True
                    on_ready()
                with suppress(TimeoutError):
                    await asyncio.wait_for(stop.wait(), TICK_S)
        finally:
            await self._stop(self._services)
            lock.release()

    def describe_problems(self) -> str:
        """Return the services that are not ready, with their reasons."""
        return "; ".join(
            f"{name}: {', '.join(entry.problems or ['no response'])}"
            for name, entry in self._services.items()
            if not entry.is_ready
        )

    async def _supervise(self, entry: _Supervised) -> None:
        service = entry.service
        if entry.process is not None and entry.process.exit_code is not None:
            self._handle_exit(entry, entry.process)
        if time.monotonic() < entry.probe_at_s:
            return
        if entry.process is not None or (service.name == NODE and self._is_node_running()):
            entry.is_halted = False
            await self._probe(entry)
            return
        entry.problems = None
        if service.name == NODE and self._find_last_halt() != self._last_halt:
            self._handle_halt(entry)
        is_due = not entry.is_halted and time.monotonic() >= entry.start_at_s
        if not is_due or not all(self._services[name].has_started for name in service.after):
            return
        if await asyncio.to_thread(service.fetch_problems) is None:
            self._start(entry)
        else:
            advice = "stop it, or use `systemctl` if the bank is installed"
            self._handle_failure(entry, f"already runs at {service.listen}; {advice}")

    def _start(self, entry: _Supervised) -> None:
        service = entry.service
        command = tallystick_command(
            service.group, "run", "--json", "--config", str(service.config)
        )
        log = _locate_run_folder(self._folder, self._instance) / f"{service.name}.log"
        if service.name == NODE:
            log = service.config.with_name("node.log")
        entry.process = self._process_type(command, service.config.parent, log)
        if service.name == NODE:
            write_output(service.config.with_name("node.pid"), f"{entry.process.pid}\n".encode())
        self._report(f"{service.name}: started as process {entry.process.pid}, logs to {log}")

    async def _probe(self, entry: _Supervised) -> None:
        service, process = entry.service, entry.process
        if process is not None and process.is_suspect:
            return  # a probe that times out would delay the other services
        problems = [] if service.listen is None else await asyncio.to_thread(service.fetch_problems)
        if _drop_digits(problems) != _drop_digits(entry.problems):
            reasons = "; ".join(problems or ["no response"])
            self._report(
                f"{service.name}: {'ready' if problems == [] else f'not ready: {reasons}'}"
            )
        entry.problems = problems
        entry.has_responded |= problems is not None
        if process is not None and service.listen is not None:
            process.record_probe(service.listen, has_responded=problems is not None)
        entry.probe_at_s = time.monotonic() + (READY_PROBE_INTERVAL_S if entry.is_ready else 0)

    def _handle_exit(self, entry: _Supervised, process: ServiceProcess) -> None:
        process.cancel_hang_check()
        entry.process, entry.problems, entry.probe_at_s = None, None, 0.0
        if process.exit_code == EXIT_HALTED:
            self._handle_halt(entry)
            return
        if time.monotonic() - process.started_s > RESTART_DELAY_S_MAX:
            entry.failures = 0
        self._handle_failure(entry, process.describe_exit())

    def _handle_halt(self, entry: _Supervised) -> None:
        entry.is_halted, self._last_halt = True, self._find_last_halt()
        command = f"tallystick why-stalled --config {quote(str(entry.service.config))}"
        self._report(f"{entry.service.name}: halted, and is not restarted. Run: {command}")

    def _is_node_running(self) -> bool:
        try:
            FolderLock(require_present(self._node_data, "the bank has no node")).release()
        except FolderInUse:
            return True
        return False

    def _find_last_halt(self) -> int:
        """Return when the node last wrote a halt diagnosis, or 0. The exit code of a node that
        another process started is unknown.
        """
        diagnoses = (
            () if self._node_data is None else find_paths(self._node_data, "diagnosis/halt-*.json")
        )
        return max((path.stat().st_mtime_ns for path in diagnoses), default=0)

    def _handle_failure(self, entry: _Supervised, cause: str) -> None:
        name = entry.service.name
        delay_s = min(RESTART_DELAY_S_MAX, RESTART_DELAY_S * 2 ** min(entry.failures, 16))
        entry.failures += 1
        if entry.failures >= START_ATTEMPTS and not (entry.has_responded or self._was_ready):
            raise OperationalError(f"the {name} service cannot start: it {cause}")
        entry.start_at_s = time.monotonic() + delay_s
        self._report_failure(f"{name}: {cause} (next attempt in {delay_s:g} s)")

    async def _stop(self, names: Collection[str]) -> None:
        """Stop these services, in the reverse of the starting order."""
        stopped = []
        for name, entry in reversed(self._services.items()):
            if name in names and entry.process is not None:
                await entry.process.stop()
                entry.process, entry.problems = None, None
                stopped.append(name)
        if stopped:
            self._report(f"stopped: {', '.join(stopped)}")

    async def _apply_new_settings(self) -> bool:
        """Stop the services whose settings have changed, and those that depend on them, so that
        they start again. Return whether there were any.
        """
        settings = self._read_settings()
        if settings != self._seen_settings:
            self._seen_settings, self._seen_at_s = settings, time.monotonic()
        if settings == self._settings or time.monotonic() < self._seen_at_s + SETTINGS_QUIET_S:
            return False
        try:
            services = self._list_services()
        except (OSError, OperationalError) as error:
            self._seen_at_s = float("inf")  # until the next change
            self._report(f"the new settings are not applied: {error}")
            return False
        changed = {name for name in settings if settings[name] != self._settings[name]}
        self._report(f"new settings: {', '.join(sorted(changed))}")
        for service in (*services.values(), *(old.service for old in self._services.values())):
            if changed.intersection(service.after):
                changed.add(service.name)
        await self._stop(changed)
        unchanged = {name: old for name, old in self._services.items() if name not in changed}
        self._services = {
            name: unchanged.get(name) or _Supervised(service) for name, service in services.items()
        }
        self._settings = settings
        return True

    def _list_services(self) -> dict[str, BankService]:
        services = list_services(self._folder, self._instance)
        if self._instance is not None:
            write_instance_settings(services, self._instance)
        if not self._with_node:
            services.pop(NODE, None)
        return services

    def _read_settings(self) -> dict[str, bytes | None]:
        """Return each settings file's content, except the node's, which SIGHUP reloads."""
        settings: dict[str, bytes | None] = {}
        for name in SETTINGS_FILES.keys() - {NODE}:
            try:
                settings[name] = (self._folder / SETTINGS_FILES[name]).read_bytes()
            except OSError:
                settings[name] = None
        return settings


def _drop_digits(problems: list[str] | None) -> str:
    """Return the reasons without their figures, so that a changing lag is reported once."""
    return re.sub(r"\d+", "", str(problems))


def _locate_run_folder(folder: Path, instance: InstanceSettings | None) -> Path:
    return folder / RUN_FOLDER / (instance.name if instance else "")


def lock_run_folder(folder: Path, instance: InstanceSettings | None = None) -> FolderLock:
    """Take the lock that `bank run` holds. Raise `OperationalError` if that command is running."""
    try:
        return FolderLock(_locate_run_folder(folder, instance))
    except FolderInUse as error:
        raise OperationalError(
            f"`tallystick bank run` is already running in {folder} as process "
            f"{error.holder or 'unknown'}; stop it first"
        ) from None
