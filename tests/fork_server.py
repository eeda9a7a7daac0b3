"""Starts `python -m tallystick` by forking a process that has already imported the package.

Imports take nearly all of the second that a node or a command needs to start. The new process is
a child of the test process, so `subprocess.Popen` can signal it and wait for it as usual.

Forked processes share a hash seed, write keystores that are cheap to open, and exit without freeing
their modules. `/proc` shows only the first two words of their commands. A command that starts
others gets a server of its own. A module that is marked `real_exec` starts its processes in the
ordinary way.
"""

import asyncio
import atexit
import ctypes
import gc
import json
import mmap
import os
import random
import re
import runpy
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from importlib import import_module
from itertools import chain
from pathlib import Path
from typing import Any, NamedTuple

PRELOADED_MODULES = (
    "typer",
    "tallystick.cli.command_groups",
    "tallystick.node.composition",
    "tallystick.wallet.client",
)
"""A command's own modules are imported when it is first used."""
LAZY_MODULES = {
    "bank check": ("tallystick.deploy.bank.checks",),
    "bank run": ("tallystick.deploy.bank.foreground", "tallystick.deploy.bank.upgrade_check"),
    "bank setup": ("tallystick.cli.bank.setup_command", "alembic.command"),
    "books follow": (
        "tallystick.services.books.app.processes",
        "tallystick.services.books.sync.block_follower",
        "alembic.command",
        "sqlalchemy.dialects.postgresql.asyncpg",
        "sqlalchemy.dialects.sqlite",
    ),
    "books run": (
        "tallystick.services.books.app.http_server",
        "tallystick.services.iso.reports.message_source",
    ),
    "fraud run": ("tallystick.services.fraud.service",),
    "iso run": ("tallystick.services.iso.service",),
    "pay": ("tallystick.cli.pay.payment_file.command",),
    "sandbox": ("tallystick.deploy.sandbox.runner",),
    "network init": ("tallystick.deploy.local_network.network_folder",),
}
"""The costly modules that a command imports only while it runs."""
CHILD_COMMANDS = {
    "bank run": ("node run", "books run", "fraud run", "iso run"),
    "books run": ("books follow",),
    "network found": ("node run",),
    "network launch": ("node run",),
}
"""The commands that start others."""
STARTUP_VARIABLES = re.compile(
    r"(PYTHON|LD_|LC_|OPENSSL_|OTEL_|XDG_).*|.*COLOR|LANG|TZ|TMPDIR|TERM|COLUMNS|HOME"
)
"""The environment variables that the interpreter or an import may read."""
PRIVATE_FOLDERS = "TALLYSTICK_TEST_PRIVATE_FOLDERS"
"""An environment variable with a JSON list of each party's folders. A process belongs to the party
whose folder it starts in or names, and the other parties' folders look empty to it. Requires root.
"""
WALLET_TIMEOUT = "TALLYSTICK_TEST_WALLET_TIMEOUT_S"
"""An environment variable that replaces these defaults in commands. Servers keep the real ones."""
WALLET_TIMEOUT_FIELDS = ("connect_s", "answer_s")
WALLET_TIMEOUT_CONSTANTS = {
    "tallystick.wallet._api.approvals": "LOOKUP_TIMEOUT_S",
    "tallystick.wallet.history.books_http": "REQUEST_TIMEOUT_S",
    "tallystick.wallet.procedures.reference_upload": "UPLOAD_TIMEOUT_S",
    "tallystick.wallet.submission.idempotency": "HEIGHT_WAIT_S",
    "tallystick.wallet.submission.used_ids": "HEIGHT_WAIT_S",
}
"""Further short timeouts, by module. None of them delays a call to a server that is down."""
CLOCK_FILE = "TALLYSTICK_TEST_CLOCK_FILE"
"""An environment variable that names the file of a `VirtualClock`."""
REQUEST_BYTES_MAX = 1 << 16
_PR_SET_CHILD_SUBREAPER, _PR_SET_THP_DISABLE = 36, 41
_SYS_PIDFD_OPEN = 434
"""Portable builds of Python lack `os.pidfd_open`."""
_CLONE_NEWNS, _MS_RDONLY, _MS_REC, _MS_PRIVATE = 0x20000, 1, 1 << 14, 1 << 18
_fork_exec = subprocess._fork_exec
_random_generators: list[random.Random] = []


class Spawn(NamedTuple):
    """The leading arguments of `subprocess._fork_exec` in Python 3.11 to 3.14."""

    args: list[Any]
    executables: Any
    close_fds: bool
    kept_fds: tuple[int, ...]
    cwd: Any
    environment: list[bytes] | None
    stdin: int
    parent_stdin: int
    parent_stdout: int
    stdout: int
    parent_stderr: int
    stderr: int
    parent_error_pipe: int
    error_pipe: int
    restore_signals: bool
    new_session: bool
    process_group: int
    group: int | None
    extra_groups: Any
    user: int | None
    umask: int
    preexec_fn: Any

    @property
    def ends_with_parent(self) -> bool:
        function = getattr(self.preexec_fn, "func", None)
        return getattr(function, "__name__", "") == "end_with_parent"

    @property
    def is_plain(self) -> bool:
        """Whether it inherits everything except its streams, folder, session and environment."""
        return (
            self.kept_fds == (self.error_pipe,)
            and (self.process_group, self.umask) == (-1, -1)
            and (self.group, self.extra_groups, self.user) == (None,) * 3
            and (self.preexec_fn is None or self.ends_with_parent)
        )


class ForkServer:
    """The test's side. The server starts on first use, and ends when it is closed."""

    def __init__(
        self,
        python: str = sys.executable,
        connection: socket.socket | None = None,
        may_fork: Callable[[], bool] = lambda: True,
    ) -> None:
        self._python, self._socket, self._may_fork = python, connection, may_fork
        self._environment = dict(os.environ)
        self._lock = threading.Lock()
        self._process: subprocess.Popen[bytes] | None = None

    def install(self, set_attribute: Callable[[Any, str, Any], None] = setattr) -> None:
        """Make `subprocess` use this server."""
        set_attribute(subprocess, "_fork_exec", self.fork_exec)
        set_attribute(subprocess, "_USE_POSIX_SPAWN", False)

    def fork_exec(self, *arguments: Any) -> int:
        """Replace `subprocess._fork_exec`, and call it for whatever a fork cannot reproduce."""
        if not self._may_fork():
            return _fork_exec(*arguments)
        spawn = Spawn(*arguments[: len(Spawn._fields)])
        command = list(map(os.fsdecode, spawn.args))
        if command[1:2] == ["-P"]:  # the server has this option too
            del command[1]
        streams = [
            fd if fd != -1 else default
            for default, fd in enumerate((spawn.stdin, spawn.stdout, spawn.stderr))
        ]
        cwd = os.path.abspath(os.fsdecode(spawn.cwd or "."))  # noqa: PTH100
        environment = dict(os.environ)
        if spawn.environment is not None:
            environment = dict(os.fsdecode(entry).split("=", 1) for entry in spawn.environment)
        changed = {name for name, _ in environment.items() ^ self._environment.items()}
        parent_pid = spawn.ends_with_parent and os.getpid()
        fields = command[2:], cwd, environment, spawn.new_session, parent_pid
        request = json.dumps(fields).encode()
        if (
            command[:3]
            not in ([self._python, "-m", name] for name in ("tallystick", "tallystick.node"))
            or not spawn.is_plain
            or any(map(STARTUP_VARIABLES.fullmatch, changed))
            or any(map(os.isatty, streams))
            or not os.access(cwd, os.X_OK)
            or len(request) > REQUEST_BYTES_MAX
        ):
            return _fork_exec(*arguments)
        with self._lock:
            return self._fork(request, streams)

    def _fork(self, request: bytes, streams: list[int]) -> int:
        if self._socket is None:
            self._start()
        ours, theirs = socket.socketpair()
        # The server forks twice, and this process adopts the orphan.
        _set_subreaper(True)
        try:
            with ours:
                with theirs:
                    socket.send_fds(self._socket, [request], [*streams, theirs.fileno()])
                return int(ours.recv(32))
        finally:
            _set_subreaper(False)

    def _start(self) -> None:
        self._socket, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        with theirs:
            self._process = subprocess.Popen(
                [self._python, "-P", __file__, str(theirs.fileno())],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                pass_fds=[theirs.fileno()],
                env=self._environment,
            )
        assert self._socket.recv(32) == b"ready", "the fork server could not import its modules"

    def close(self) -> None:
        if self._process is not None:
            self._socket.close()
            self._process.wait()


class AsyncProcess:
    """The part of `asyncio.subprocess.Process` that services use. uvloop's bypasses `Popen`."""

    def __init__(self, process: subprocess.Popen[bytes]) -> None:
        self._process, self.terminate, self.kill = process, process.terminate, process.kill

    @classmethod
    async def start(cls, *command: str, **options: Any) -> "AsyncProcess":
        return cls(subprocess.Popen(command, **options))  # it only forks

    @property
    def returncode(self) -> int | None:
        return self._process.poll()

    async def wait(self) -> int:
        if self.returncode is None:
            loop, has_exited = asyncio.get_running_loop(), asyncio.Event()
            descriptor = ctypes.CDLL(None).syscall(_SYS_PIDFD_OPEN, self._process.pid, 0)
            assert descriptor >= 0
            loop.add_reader(descriptor, has_exited.set)
            try:
                await has_exited.wait()
            finally:
                loop.remove_reader(descriptor)
                os.close(descriptor)
        return self._process.wait()


def _set_subreaper(is_enabled: bool) -> None:
    assert ctypes.CDLL(None).prctl(_PR_SET_CHILD_SUBREAPER, int(is_enabled), 0, 0, 0) == 0


def use_fast_keystores() -> None:
    """Lower the scrypt cost of new keystores, which otherwise take a second to write or open."""
    from tallystick.wallet.keys import keystore

    keystore.SCRYPT_N = keystore.SCRYPT_N_FAST


def shift_wall_clock(file: Path, set_attribute: Callable[[Any, str, Any], None] = setattr) -> None:
    """Add the milliseconds that `file` holds at each moment to this process's wall clock."""
    from tallystick.node.runtime.clock import WallClock

    with file.open("rb") as stream:
        offset_ms = memoryview(mmap.mmap(stream.fileno(), 8, access=mmap.ACCESS_READ)).cast("q")

    def read_time_ns() -> int:
        return time.clock_gettime_ns(time.CLOCK_REALTIME) + offset_ms[0] * 1_000_000

    set_attribute(time, "time_ns", read_time_ns)
    set_attribute(time, "time", lambda: read_time_ns() / 1e9)
    set_attribute(WallClock.__init__, "__defaults__", (read_time_ns, time.monotonic_ns))


def name_command(words: list[str]) -> str:
    return " ".join(word for word in words[:2] if not word.startswith("-"))


def import_command(words: list[str]) -> None:
    """Import the modules of the command `tallystick WORDS`, if there is such a command."""
    from tallystick.cli.command_table import COMMANDS

    entries = COMMANDS
    for word in words[:2]:
        if word not in entries:
            break
        import_module(f"tallystick.cli.{entries[word].target.partition(':')[0]}")
        entries = entries[word].subcommands
    for name in LAZY_MODULES.get(name_command(words), ()):
        import_module(name)
    for command in CHILD_COMMANDS.get(name_command(words), ()):
        import_command(command.split())


def preload_modules() -> None:
    gc.disable()
    # A service that got its huge pages would copy all the memory that it shares with the server.
    ctypes.CDLL(None).prctl(_PR_SET_THP_DISABLE, 1, 0, 0, 0)
    for name in PRELOADED_MODULES:
        import_module(name)
    use_fast_keystores()
    import_module("tallystick.wallet.keys.keystore")._import_eth_keyfile()


def serve(requests: socket.socket) -> tuple[bytes, list[int]]:
    """Fork for each request. Return the request and its descriptors in the new process only."""
    test_pid = os.getppid()
    while True:
        request, fds, _, _ = socket.recv_fds(requests, REQUEST_BYTES_MAX, 4)
        if not request:
            os._exit(0)
        module, *words = json.loads(request)[0]
        with suppress(ImportError):  # the command reports a missing extra itself
            import_command(words if module == "tallystick" else ["node"])
        _random_generators.extend(item for item in gc.get_objects() if type(item) is random.Random)
        gc.freeze()
        if os.fork() == 0:
            break
        os.wait()
        for fd in fds:
            os.close(fd)
    first_fork_pid = os.getpid()
    if os.fork() != 0:
        os._exit(0)
    while os.getppid() == first_fork_pid:
        time.sleep(0.001)  # the server cannot import `localnet.waiting`
    if os.getppid() != test_pid:  # the test was interrupted
        os._exit(1)
    requests.close()
    gc.enable()
    for generator in _random_generators:
        generator.seed()
    return request, fds


def hide_other_parties(parties: list[list[str]], paths: list[str]) -> None:
    """Enter a mount namespace in which only the first party that owns one of `paths` has files."""
    owners = (
        folders
        for path in paths
        for folders in parties
        if any(f"{path}/".startswith(f"{folder}/") for folder in folders)
    )
    own_folders, libc = next(owners, []), ctypes.CDLL(None)
    assert libc.unshare(_CLONE_NEWNS) == 0
    assert libc.mount(None, b"/", None, _MS_REC | _MS_PRIVATE, None) == 0
    for folder in filter(os.path.isdir, {*chain(*parties)} - {*own_folders}):
        assert libc.mount(b"tmpfs", os.fsencode(folder), b"tmpfs", _MS_RDONLY, None) == 0


def set_command_line(words: list[str]) -> None:
    """Overwrite what `/proc` shows, by which the chaos test finds a service (proc_pid_stat(5))."""
    start, end = map(int, Path("/proc/self/stat").read_text().rpartition(")")[2].split()[45:47])
    text = os.fsencode("\0".join([Path(__file__).name, *words]))[: end - start - 1]
    ctypes.memmove(start, text.ljust(end - start, b"\0"), end - start)


def fork_own_server() -> socket.socket | None:
    """Give this process a server. Return the socket for requests in the server, and None here."""
    ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
    if os.fork() == 0:
        ours.close()
        set_command_line([])
        with Path(os.devnull).open("r+b") as null:
            for fd in range(3):
                os.dup2(null.fileno(), fd)
        return theirs
    theirs.close()
    ForkServer(connection=ours).install()
    asyncio.create_subprocess_exec = AsyncProcess.start
    return None


def replace_environment(environment: dict[str, str]) -> None:
    trusted_file = os.environ.get("SSL_CERT_FILE")
    os.environ.clear()
    os.environ.update(environment)
    if os.environ.get("SSL_CERT_FILE") != trusted_file:  # aiohttp reads it on import
        connector = import_module("aiohttp.connector")
        connector._SSL_CONTEXT_VERIFIED = connector._make_ssl_context(True)


def set_wallet_timeouts(timeout_s: float) -> None:
    defaults = import_module("tallystick.wallet.transport.endpoints").PATIENCE
    for name in WALLET_TIMEOUT_FIELDS:
        object.__setattr__(defaults, name, timeout_s)
    for module, name in WALLET_TIMEOUT_CONSTANTS.items():
        if module in sys.modules:  # the server has imported those that the command uses
            setattr(sys.modules[module], name, timeout_s)


def run_request(request: bytes, fds: list[int]) -> None:
    """Become the requested process, report its id, and run its module."""
    (module, *arguments), cwd, environment, new_session, parent_pid = json.loads(request)
    *streams, reply = fds
    for target, fd in enumerate(streams):
        os.dup2(fd, target)
    os.chdir(cwd)
    replace_environment(environment)
    if new_session:
        os.setsid()
    if parent_pid:
        import_module("tallystick.deploy.bank.service_process").end_with_parent(parent_pid)
    set_command_line(arguments[:2])
    os.write(reply, b"%d" % os.getpid())
    for fd in fds:
        os.close(fd)
    if clock_file := os.environ.get(CLOCK_FILE):
        shift_wall_clock(Path(clock_file))
    if parties := os.environ.pop(PRIVATE_FOLDERS, ""):
        hide_other_parties(json.loads(parties), [cwd, *arguments])
    if name_command(arguments) in CHILD_COMMANDS and (requests := fork_own_server()):
        run_request(*serve(requests))
        return
    if WALLET_TIMEOUT in os.environ and not {"run", "follow"} & {*arguments[:2]}:
        set_wallet_timeouts(float(os.environ[WALLET_TIMEOUT]))
    sys.argv[1:] = arguments
    runpy.run_module(module, run_name="__main__", alter_sys=True)


def main() -> None:
    exit_code = None

    @atexit.register  # before any other function, so that it runs last
    def exit_without_freeing_modules() -> None:
        """Freeing them would copy most of the memory that is shared with the server."""
        with suppress(OSError, ValueError, AttributeError):  # the interpreter handles bad streams
            sys.stdout.flush()
            sys.stderr.flush()
            if isinstance(exit_code, int):
                os._exit(exit_code)

    preload_modules()
    requests = socket.socket(fileno=int(sys.argv[1]))
    requests.send(b"ready")
    try:
        run_request(*serve(requests))
    except SystemExit as request:
        exit_code = request.code
        raise


if __name__ == "__main__":
    main()
