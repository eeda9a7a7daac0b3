"""Gives shell scripts a `tallystick` command whose process is forked by `ForkServer`.

The command is a small client. It sends its arguments, folder, environment and streams to a server,
forwards signals to the process that the server starts, and exits with that process's status.
"""

import json
import os
import signal
import socket
import socketserver
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from tests.fork_server import REQUEST_BYTES_MAX, ForkServer

_BOOTSTRAP = (
    f"import sys; sys.path.append({str(Path(__file__).parents[1])!r}); "
    "from tests.forked_shell import main; main()"
)
SERVER_COMMAND = (sys.executable, "-P", "-c", _BOOTSTRAP)
"""Runs a server in other namespaces than the test's. Its argument is the command's folder."""
_CLIENT = """#!{python} -IS
import json, os, signal, socket, sys

connection = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
connection.connect({address!r})
request = json.dumps([sys.argv[1:], os.getcwd(), dict(os.environ)])
socket.send_fds(connection, [request.encode()], [0, 1, 2])
pid = int(connection.recv(32))
for number in (signal.SIGHUP, signal.SIGINT, signal.SIGTERM):
    signal.signal(number, lambda received, _: os.kill(pid, received))
status = int(connection.recv(32))
sys.exit(status if status >= 0 else 128 - status)
"""


class _Server(socketserver.ThreadingUnixStreamServer):
    socket_type = socket.SOCK_SEQPACKET
    daemon_threads = True


class _CommandHandler(socketserver.BaseRequestHandler):
    def handle(self) -> None:
        request, streams, _, _ = socket.recv_fds(self.request, REQUEST_BYTES_MAX, 3)
        arguments, folder, environment = json.loads(request)
        command = [sys.executable, "-P", "-m", "tallystick", *arguments]
        stdin, stdout, stderr = streams
        try:
            process = subprocess.Popen(
                command, cwd=folder, env=environment, stdin=stdin, stdout=stdout, stderr=stderr
            )
        finally:
            for stream in streams:
                os.close(stream)
        with process, suppress(BrokenPipeError):  # the client was killed
            self.request.send(b"%d" % process.pid)
            self.request.send(b"%d" % process.wait())


@contextmanager
def serve_shell_commands(folder: Path) -> Iterator[None]:
    """Put `tallystick` in `folder`, and run its commands with this process's `subprocess`."""
    folder.chmod(0o700)
    address = str(folder / "socket")
    with _Server(address, _CommandHandler) as server:
        (folder / "tallystick").write_text(_CLIENT.format(python=sys.executable, address=address))
        (folder / "tallystick").chmod(0o700)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield
        finally:
            server.shutdown()


def main() -> None:
    """Serve until killed. Close the output once the command works."""
    signal.signal(signal.SIGINT, signal.default_int_handler)  # a background job ignores it
    ForkServer().install()
    with serve_shell_commands(Path(sys.argv[1])), Path(os.devnull).open("w") as null:
        for stream in (sys.stdout, sys.stderr):
            os.dup2(null.fileno(), stream.fileno())
        threading.Event().wait()
