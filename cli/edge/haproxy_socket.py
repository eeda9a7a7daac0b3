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

from tallystick.network.wire.errors import OperationalError

ANSWER_S: Final = 5.0
POLL_S: Final = 0.1
READY: Final = "-ready"
"""Name suffix of the backends that route only to ready servers."""


@dataclass(frozen=True, slots=True)
class HaproxyAdmin:
    """Client for the admin socket of one HAProxy instance."""

    path: Path

    def ask(self, command: str) -> str:
        """Send one command and return HAProxy's response. Raise `OSError` if the socket does not
        respond.
        """
        with socket.socket(socket.AF_UNIX) as connection:
            connection.settimeout(ANSWER_S)
            connection.connect(str(self.path))
            connection.sendall(command.encode() + b"\n")
            with connection.makefile(encoding="utf-8", errors="replace") as answer:
                return answer.read().strip()

    def servers(self) -> list[Mapping[str, str]]:
        """Return the statistics of each backend server, keyed by the column names of `show
        stat`.
        """
        title, *lines = self.ask("show stat").splitlines()
        names = title.removeprefix("# ").split(",")
        rows = [dict(zip(names, line.split(","), strict=False)) for line in lines]
        return [row for row in rows if row["svname"] not in {"FRONTEND", "BACKEND"}]

    def ready(self, service: str) -> list[str]:
        """Return the servers of `service` (`nodes` or `books`) that passed their last readiness
        check.
        """
        return [
            row["svname"]
            for row in self.servers()
            if row["pxname"] == service + READY
            and (row["status"], row["check_status"]) == ("UP", "L7OK")
        ]

    def drain(self, name: str, wait_s: float) -> int:
        """Stop sending new connections to a server and wait for the open ones to close. Terminate
        those that remain after `wait_s`, and return their number.
        """
        places = self._places_of(name)
        self._tell(places, "set server {} state drain")
        until_s = time.monotonic() + wait_s
        while (left := self._connections(places)) and time.monotonic() < until_s:
            time.sleep(POLL_S)
        if left:
            self._tell(places, "shutdown sessions server {}")
        return left

    def take_back(self, name: str) -> None:
        """Return a drained server to service. It receives connections once it is ready."""
        self._tell(self._places_of(name), "set server {} state ready")

    def _places_of(self, name: str) -> list[str]:
        """Return a server's `BACKEND/NAME` path in each HAProxy backend that contains it.

        `name` may include the service, as in `books/NAME`.
        """
        servers = [(row["pxname"], row["svname"]) for row in self.servers()]
        service, _, wanted = name.rpartition("/")
        found = [
            (proxy, server)
            for proxy, server in servers
            if server == wanted and service in {"", _service_of(proxy)}
        ]
        services = {_service_of(proxy) for proxy, _ in found}
        if not found:
            known = ", ".join(dict.fromkeys(server for _, server in servers))
            raise OperationalError(
                f"the load balancer has no server {name!r}; its servers are {known}"
            )
        if len(services) > 1:
            several = " or ".join(f"{each}/{wanted}" for each in sorted(services))
            raise OperationalError(f"{name!r} is ambiguous: use {several}")
        return [f"{proxy}/{server}" for proxy, server in found]

    def _connections(self, places: Sequence[str]) -> int:
        rows = self.servers()
        return sum(int(row["scur"]) for row in rows if f"{row['pxname']}/{row['svname']}" in places)

    def _tell(self, places: Sequence[str], command: str) -> None:
        for place in places:
            if answer := self.ask(command.format(place)):
                raise OperationalError(f"HAProxy rejected {command.format(place)!r}: {answer}")


def _service_of(proxy: str) -> str:
    """Extract the service name from an HAProxy backend name, such as `nodes` from `nodes-ready`."""
    return proxy.partition("-")[0]
