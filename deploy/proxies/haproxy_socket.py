"""Client for HAProxy's admin socket, used to list ready backends and to drain a server before it
stops.

See "Unix Socket commands" in HAProxy's management guide.
"""

import socket
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from tallystick.common.errors import OperationalError

RESPONSE_TIMEOUT_S: Final = 5.0
POLL_INTERVAL_S: Final = 0.1
READY_SUFFIX: Final = "-ready"
"""Name suffix of the backends that route only to ready servers."""


@dataclass(frozen=True, slots=True)
class HaproxyAdmin:
    """Client for the admin socket of one HAProxy instance."""

    path: Path

    def send_command(self, command: str) -> str:
        """Send one command and return HAProxy's response. Raise `OSError` if the socket does not
        respond.
        """
        with socket.socket(socket.AF_UNIX) as connection:
            connection.settimeout(RESPONSE_TIMEOUT_S)
            connection.connect(str(self.path))
            connection.sendall(command.encode() + b"\n")
            with connection.makefile(encoding="utf-8", errors="replace") as response:
                return response.read().strip()

    def fetch_server_stats(self) -> list[Mapping[str, str]]:
        """Return the statistics of each backend server, keyed by the column names of `show
        stat`.
        """
        header, *lines = self.send_command("show stat").splitlines()
        columns = header.removeprefix("# ").split(",")
        rows = [dict(zip(columns, line.split(","), strict=False)) for line in lines]
        return [row for row in rows if row["svname"] not in {"FRONTEND", "BACKEND"}]

    def list_ready_servers(self, service: str) -> list[str]:
        """Return the servers of `service` (`nodes` or `books`) that passed their last readiness
        check.
        """
        return [
            row["svname"]
            for row in self.fetch_server_stats()
            if row["pxname"] == service + READY_SUFFIX
            and (row["status"], row["check_status"]) == ("UP", "L7OK")
        ]

    def drain(self, name: str, wait_s: float) -> int:
        """Stop sending new connections to a server and wait for the open ones to close. Terminate
        those that remain after `wait_s`, and return their number.
        """
        server_paths = self._resolve_server_paths(name)
        self._send_server_command(server_paths, "set server {} state drain")
        deadline_s = time.monotonic() + wait_s
        open_connections = self._count_connections(server_paths)
        while open_connections and time.monotonic() < deadline_s:
            time.sleep(POLL_INTERVAL_S)
            open_connections = self._count_connections(server_paths)
        if open_connections:
            self._send_server_command(server_paths, "shutdown sessions server {}")
        return open_connections

    def return_to_service(self, name: str) -> None:
        """Return a drained server to service. It receives connections once it is ready."""
        self._send_server_command(self._resolve_server_paths(name), "set server {} state ready")

    def _resolve_server_paths(self, name: str) -> list[str]:
        """Return a server's `BACKEND/NAME` path in each HAProxy backend that contains it.

        `name` may include the service, as in `books/NAME`.
        """
        servers = [(row["pxname"], row["svname"]) for row in self.fetch_server_stats()]
        service, _, server_name = name.rpartition("/")
        matches = [
            (proxy, server)
            for proxy, server in servers
            if server == server_name and service in {"", _extract_service_name(proxy)}
        ]
        services = {_extract_service_name(proxy) for proxy, _ in matches}
        if not matches:
            server_names = ", ".join(dict.fromkeys(server for _, server in servers))
            raise OperationalError(
                f"the load balancer has no server {name!r}; its servers are {server_names}"
            )
        if len(services) > 1:
            choices = " or ".join(f"{candidate}/{server_name}" for candidate in sorted(services))
            raise OperationalError(f"{name!r} is ambiguous: use {choices}")
        return [f"{proxy}/{server}" for proxy, server in matches]

    def _count_connections(self, server_paths: Sequence[str]) -> int:
        rows = self.fetch_server_stats()
        return sum(
            int(row["scur"]) for row in rows if f"{row['pxname']}/{row['svname']}" in server_paths
        )

    def _send_server_command(self, server_paths: Sequence[str], command: str) -> None:
        for server_path in server_paths:
            if response := self.send_command(command.format(server_path)):
                raise OperationalError(
                    f"HAProxy rejected {command.format(server_path)!r}: {response}"
                )


def _extract_service_name(proxy: str) -> str:
    """Extract the service name from an HAProxy backend name, such as `nodes` from `nodes-ready`."""
    return proxy.partition("-")[0]
