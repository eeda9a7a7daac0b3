"""`bank run` supervises stand-ins for the services, which do what their settings file says."""

import asyncio
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import asynccontextmanager
from pathlib import Path
from types import SimpleNamespace

import pytest

from localnet.waiting import wait_until, wait_until_async
from tallystick.common.address import HostPort
from tallystick.common.errors import OperationalError
from tallystick.deploy.bank import hang_detection, runner, service_process
from tallystick.deploy.bank.service_process import ServiceProcess
from tallystick.deploy.bank.services import (
    BOOKS,
    FRAUD,
    GATEWAY,
    NODE,
    RESERVE,
    SETTINGS_FILES,
    BankService,
)
from tallystick.node.storage.folder_lock import FolderLock
from tallystick.server.process.supervision_terms import LIST_PROBLEM
from tallystick.services.reserve.service import SHUTDOWN_GRACE_S

STAND_IN = """
settings=$(cat "$0")
case "$settings" in
  broken) echo '{"errors": ["cannot listen on port 7691"]}' >&2; exit 1;;
  halt) exit 70;;
esac
echo $$ > "$0.pid"
exec sleep 600
"""
ORPHAN_PARENT = """
import pathlib, sys, time
from tallystick.deploy.bank.service_process import ServiceProcess
folder = pathlib.Path(sys.argv[1])
print(ServiceProcess(["sleep", "600"], folder, folder / "log").pid, flush=True)
time.sleep(600)
"""
AFTER = {NODE: (), BOOKS: (), FRAUD: (BOOKS,), GATEWAY: (BOOKS, FRAUD), RESERVE: (BOOKS,)}


def is_alive(pid: int) -> bool:
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2][0] != "Z"
    except OSError:
        return False


class FakeBank:
    def __init__(self, folder: Path, listener: socket.socket) -> None:
        self.folder, self.lines = folder, []
        self.address = HostPort(*listener.getsockname())
        """Where connections are never answered."""
        self.problems: dict[str, list[str]] = {}
        """The readiness that a service reports even without a process of the runner."""
        for name in NODE, BOOKS, FRAUD, GATEWAY:
            self.write_settings(name, "first")

    def write_settings(self, name: str, text: str) -> None:
        path = self.folder / SETTINGS_FILES[name]
        path.parent.mkdir(exist_ok=True)
        path.write_text(text)

    def find_pid(self, name: str) -> int:
        """Return the id of the service's process, or 0 if it has none."""
        path = self.folder / f"{SETTINGS_FILES[name]}.pid"
        pid = int(path.read_text() or 0) if path.exists() else 0
        return pid if is_alive(pid) else 0

    def list_services(self, folder: Path, instance: None) -> dict[str, BankService]:
        files = {name: folder / path for name, path in SETTINGS_FILES.items()}
        files = {name: path for name, path in files.items() if path.exists()}
        if "invalid" in map(Path.read_text, files.values()):
            raise OperationalError("unknown setting")
        return {
            name: BankService(name, name, path, self.address, None, AFTER[name])
            for name, path in files.items()
        }

    def fetch_problems(self, name: str) -> list[str] | None:
        if name in (NODE, BOOKS) and name in self.problems:
            return self.problems[name]
        return self.problems.get(name, []) if self.find_pid(name) else None

    def list_started(self) -> list[str]:
        return [line.partition(":")[0] for line in self.lines if "started as process" in line]

    async def run(self, stop: asyncio.Event, *, with_node: bool = True) -> None:
        self.runner = runner.BankRunner(self.folder, self.lines.append, with_node=with_node)
        await self.runner.run(stop, lambda: self.lines.append("READY"))

    @asynccontextmanager
    async def running(self, **options: bool):
        stop = asyncio.Event()
        self.task = asyncio.create_task(self.run(stop, **options))
        try:
            yield
        finally:
            stop.set()
            await self.task

    async def wait_for(self, text: str, count: int = 1) -> None:
        def has_logged():
            assert not self.task.done(), self.lines
            return sum(text in line for line in self.lines) >= count

        await wait_until_async(has_logged, lambda: self.lines)


@pytest.fixture
def bank(tmp_path, monkeypatch) -> Iterator[FakeBank]:
    listener = socket.create_server(("127.0.0.1", 0))
    bank = FakeBank(tmp_path, listener)
    monkeypatch.setattr(runner, "list_services", bank.list_services)
    monkeypatch.setattr(
        runner, "tallystick_command", lambda *words: ["sh", "-c", STAND_IN, words[-1]]
    )
    monkeypatch.setattr(
        runner, "load_node", lambda *_, **__: SimpleNamespace(data=tmp_path / "data")
    )
    monkeypatch.setattr(BankService, "fetch_problems", lambda self: bank.fetch_problems(self.name))
    for name in ("TICK_S", "READY_PROBE_INTERVAL_S", "RESTART_DELAY_S", "SETTINGS_QUIET_S"):
        monkeypatch.setattr(runner, name, 0.01)
    with listener:
        yield bank


async def test_gateway_starts_while_the_fraud_service_waits_for_its_lists(bank):
    bank.problems[FRAUD] = [LIST_PROBLEM]
    async with bank.running():
        await bank.wait_for("gateway: ready")
        assert "READY" not in bank.lines


async def test_gateway_starts_after_fraud_service_is_ready_and_stops_first(bank):
    bank.problems[FRAUD] = ["still catching up"]
    async with bank.running():
        await bank.wait_for("fraud: not ready: still catching up")
        await bank.wait_for("node: ready")
        assert bank.list_started() == [NODE, BOOKS, FRAUD]
        assert "READY" not in bank.lines
        for lag_ms in range(5):
            bank.problems[FRAUD] = [f"{lag_ms} ms behind"]
            await asyncio.sleep(0.02)  # paces the changes
        await bank.wait_for("ms behind")
        assert sum("ms behind" in line for line in bank.lines) == 1
        bank.problems.clear()
        await bank.wait_for("READY")
        assert int((bank.folder / "node/node.pid").read_text()) == bank.find_pid(NODE)
    assert bank.lines[-1] == "stopped: gateway, fraud, books, node"
    assert not any(map(bank.find_pid, SETTINGS_FILES))


async def test_stopped_reserve_is_left_running_until_its_settings_change(bank):
    bank.write_settings(RESERVE, "first")
    bank.problems[RESERVE] = ["The backing is short."]
    async with bank.running():
        await bank.wait_for("READY")
        assert "reserve: not ready: The backing is short." in bank.lines
        bank.problems.clear()
        await bank.wait_for("reserve: ready")
        assert bank.list_started().count(RESERVE) == 1
        bank.write_settings(RESERVE, "another bank")
        await bank.wait_for("READY", 2)
        assert "stopped: reserve" in bank.lines
    assert bank.lines[-1] == "stopped: reserve, gateway, fraud, books, node"
    assert service_process.STOP_TIMEOUT_S > SHUTDOWN_GRACE_S


async def test_crashed_service_restarts_with_growing_delay(bank, monkeypatch):
    monkeypatch.setattr(runner, "SETTINGS_QUIET_S", 600)
    async with bank.running():
        await bank.wait_for("READY")
        bank.write_settings(GATEWAY, "broken")
        os.kill(bank.find_pid(GATEWAY), signal.SIGKILL)
        await bank.wait_for("gateway: was ended by signal 9 (Killed) (next attempt in 0.01 s)")
        await bank.wait_for("code 1: cannot listen on port 7691 (next attempt in 0.16 s)")
        bank.write_settings(GATEWAY, "first")
        await bank.wait_for("gateway: ready", 2)


async def test_service_that_cannot_start_ends_command_with_its_cause(bank):
    bank.write_settings(GATEWAY, "broken")
    with pytest.raises(OperationalError, match=r"gateway service cannot start.*on port 7691"):
        await bank.run(asyncio.Event())
    assert not any(map(bank.find_pid, SETTINGS_FILES))


async def test_service_that_runs_elsewhere_is_not_started_again(bank):
    bank.problems[BOOKS] = []
    with pytest.raises(OperationalError, match="books service cannot start: it already runs"):
        await bank.run(asyncio.Event(), with_node=False)
    assert bank.list_started() == []


async def test_second_copy_is_refused(bank):
    async with bank.running():
        await bank.wait_for("READY")
        with pytest.raises(OperationalError, match=f"already running .* process {os.getpid()}"):
            await bank.run(asyncio.Event())
        assert all(map(bank.find_pid, (NODE, BOOKS, FRAUD, GATEWAY)))


@pytest.mark.parametrize("has_halted", [False, True])
async def test_running_node_is_left_alone_until_it_ends(bank, has_halted):
    lock, bank.problems[NODE] = FolderLock(bank.folder / "data"), []
    async with bank.running():
        await bank.wait_for("READY")
        assert NODE not in bank.list_started()
        if has_halted:
            (bank.folder / "data/diagnosis").mkdir()
            (bank.folder / "data/diagnosis/halt-1.json").touch()
        del bank.problems[NODE]
        lock.release()
        await bank.wait_for("node: halted" if has_halted else "node: started")
    assert (NODE in bank.list_started()) != has_halted


async def test_halted_node_is_not_restarted(bank):
    bank.write_settings(NODE, "halt")
    async with bank.running():
        await bank.wait_for("tallystick why-stalled")
        await bank.wait_for("gateway: ready")
    assert bank.list_started().count(NODE) == 1
    assert "READY" not in bank.lines


async def test_new_settings_restart_service_and_its_dependents_unless_invalid(bank):
    async with bank.running():
        await bank.wait_for("READY")
        bank.write_settings(FRAUD, "invalid")
        await bank.wait_for("the new settings are not applied: unknown setting")
        assert len(bank.list_started()) == 4
        bank.write_settings(FRAUD, "second")
        await bank.wait_for("READY", 2)
        assert "stopped: gateway, fraud" in bank.lines
        assert bank.list_started()[4:] == [FRAUD, GATEWAY]


def test_service_ends_when_runner_is_killed(tmp_path):
    command = [sys.executable, "-c", ORPHAN_PARENT, tmp_path]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as parent:
        pid = int(parent.stdout.readline())
        assert is_alive(pid)
        parent.kill()
    wait_until(lambda: not is_alive(pid))


async def test_hung_service_is_restarted_but_starting_one_is_not(bank, monkeypatch):
    monkeypatch.setattr(hang_detection, "STEP_S", 0.001)
    bank.problems[NODE] = None  # it never finishes starting
    async with bank.running():
        await bank.wait_for("gateway: ready")
        pid, bank.problems[GATEWAY] = bank.find_pid(GATEWAY), None
        os.kill(pid, signal.SIGSTOP)
        await bank.wait_for("gateway: stopped responding, and was killed")
        del bank.problems[GATEWAY]
        await bank.wait_for("gateway: ready", 2)
        assert not is_alive(pid)
    assert bank.list_started() == [NODE, BOOKS, FRAUD, GATEWAY, GATEWAY]


async def test_busy_service_may_respond_late_but_not_never(bank, monkeypatch):
    """The service is this process, which is running whenever it looks at itself."""

    async def respond_late(_, writer):
        await asyncio.sleep(0.05)
        writer.close()

    monkeypatch.setattr(hang_detection, "STEP_S", 0.001)
    monkeypatch.setattr(hang_detection, "IDLE_STEPS_MAX", 2)
    async with await asyncio.start_server(respond_late, "127.0.0.1", 0) as server:
        address = HostPort(*server.sockets[0].getsockname())
        assert not await hang_detection.is_hung(os.getpid(), address)
    monkeypatch.setattr(hang_detection, "BUSY_STEPS_MAX", 5)
    assert await hang_detection.is_hung(os.getpid(), bank.address)


async def test_service_reopens_its_renamed_log(tmp_path):
    program = (
        "import os; from tallystick.server.process.log_writer import LogOutput; log = LogOutput();"
        "log.write('first\\n'); log.drain(60); os.rename('log', 'log.1');"
        "log.write('second\\n'); log.drain(60); exit(1)"
    )
    (tmp_path / "log").write_text("old\n")
    process = ServiceProcess([sys.executable, "-c", program], tmp_path, tmp_path / "log")
    await wait_until_async(lambda: process.exit_code is not None)
    assert (tmp_path / "log.1").read_text() == "old\nfirst\n"
    assert process.describe_exit() == "exited with code 1: second"
    assert process.log.stat().st_mode & 0o777 == 0o600


async def test_problems_name_only_the_services_that_are_not_ready(bank):
    bank.problems[GATEWAY] = ["no node responds", "the outbox is full"]
    async with bank.running():
        await bank.wait_for("gateway: not ready")
        assert bank.runner.describe_problems() == "gateway: no node responds, the outbox is full"
