"""Starts, configures, kills and restarts the back-end services for the `services` demo.

Each service is started by the same function that `./scripts/services` uses, in a directory reserved
for the demo. The nodes, the books service and the relay are connected to the services through their
configuration files, as in production. The demo's output is in `demos.services`.
"""

import signal
import urllib.request
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from localnet.network import (
    BOOKS,
    ChildProcess,
    LocalNetwork,
    ScriptError,
    free_ports,
    tallystick,
)
from servers import haproxy, kafka, keycloak, nginx, patroni, prometheus
from servers import redis_server as redis
from servers.keycloak_realms import SignOn, add_network
from servers.server_folder import ServerDirectory

BANK = "bank-a"
"""The bank whose identity provider authenticates users and apps in the demo."""
RELAY = "relay"
SERVICES = (
    "keycloak",
    "kafka",
    "redis",
    "postgres",
    "haproxy",
    "nginx",
    "prometheus",
    RELAY,
    BOOKS,
)
SERVICE_TIMEOUT_S = 60.0
PORTS = {
    "postgres": 0,
    "kafka": 10,
    "redis": 20,
    "haproxy": 25,
    "nginx": 30,
    "prometheus": 35,
    "relay": 40,
}
"""Each service's offset from the base port."""


@dataclass
class BackEnd:
    """The back-end services of one network."""

    folder: Path
    network: LocalNetwork
    port: int = field(default_factory=lambda: free_ports(50, 7800))
    relay: ChildProcess | None = None

    def kept(self, name: str) -> ServerDirectory:
        return ServerDirectory(self.folder / name)

    def port_of(self, name: str) -> int:
        return self.port + PORTS[name]

    def stop(self) -> None:
        self.stop_relay()
        for name in _STARTS.keys() | {"keycloak"}:
            patroni.stop(self.kept(name))

    def remove_previous_run(self) -> None:
        """Stop and delete the services left by an earlier run. Keycloak's files are kept, because
        its first start is the slowest.
        """
        self.stop()
        for name in _STARTS:
            self.kept(name).remove()

    @property
    def databases(self) -> patroni.PatroniCluster:
        return patroni.PatroniCluster(self.kept("postgres"), self.port_of("postgres"))

    @property
    def broker(self) -> kafka.Broker:
        return kafka.Broker(self.kept("kafka"), self.port_of("kafka"))

    @property
    def cache(self) -> redis.Server:
        return redis.Server(self.kept("redis"), self.port_of("redis"))

    @property
    def balancer(self) -> haproxy.Balancer:
        return haproxy.Balancer(self.kept("haproxy"), self.port_of("haproxy"))

    @property
    def pages(self) -> nginx.Pages:
        return nginx.Pages(self.kept("nginx"), self.port_of("nginx"))

    @property
    def alarms(self) -> prometheus.MonitoringServers:
        return prometheus.MonitoringServers(self.kept("prometheus"), self.port_of("prometheus"))

    def start(self, name: str) -> None:
        """Start or restart a service, and wait until it is ready."""
        if name == BOOKS:
            self.network.start(BOOKS)
            self.network.wait_ready(BOOKS)
        elif name == RELAY:
            self._start_relay()
        elif name == "keycloak":
            keycloak.start_server(self.kept(name))
        else:
            _STARTS[name](self.kept(name), self.port_of(name), self.network.folder)

    def sign_on(self) -> SignOn:
        """Create the bank's Keycloak realm for this network."""
        issuer = keycloak.start_server(self.kept("keycloak"))
        return add_network(issuer, self.network.folder, [BANK])[BANK]

    def tell(self, sign_on: SignOn) -> None:
        """Add the database, cache, rate-limit store and identity provider to the configuration of
        the nodes and the books service. The settings take effect at their next start.
        """
        trio, cache = self.databases, self.cache.url
        common = f'issuers = "{sign_on.issuers}"', f'limits_store = "{cache}"'
        for name in self.network.members:
            add_settings(self.network.folder_of(name) / "node.toml", *common)
        add_settings(
            self.network.folder_of(BOOKS) / "books.toml",
            *common,
            f'database = "{trio.url("tallystick", "read-write")}"',
            f'replica = "{trio.url("tallystick", "prefer-standby")}"',
            f'cache = "{cache}"',
            "cache_mb = 0",  # Entries in the in-process cache would not be written to Redis again.
        )

    def _start_relay(self) -> None:
        """Start `tallystick relay run` alongside the books service, and wait until it is
        publishing.
        """
        folder = self.network.folder / RELAY
        folder.mkdir(exist_ok=True)
        listen, log = f"127.0.0.1:{self.port_of(RELAY)}", folder / "relay.log"
        settings = self.broker.relay_settings(
            folder, self.network.folder_of(BOOKS) / "books.toml", f'listen = "{listen}"'
        )
        if self.relay is None:
            command = tallystick(RELAY, "run", "--config", str(settings))
            self.relay = ChildProcess.start("the relay", command, log, detached=self.network.keep)

        def probe() -> tuple[int, bytes]:
            with urllib.request.urlopen(f"http://{listen}/readyz", timeout=2) as response:
                return response.status, response.read()

        self.relay.wait_ready(probe, SERVICE_TIMEOUT_S)

    def stop_relay(self, how: signal.Signals = signal.SIGTERM) -> None:
        if self.relay is not None:
            self.relay.stop(how, SERVICE_TIMEOUT_S)
            self.relay = None

    async def entries(self) -> list[dict[str, Any]]:
        """Return the data of all events in Kafka. The events of each account are in order."""
        found = [event.get_data() for event in await self.broker.events()]
        return [data for data in found if isinstance(data, dict)]

    def kill(self, name: str) -> None:
        """Send SIGKILL to all processes of a service. For PostgreSQL, only the primary is
        killed.
        """
        if name == BOOKS:
            self.network.kill(BOOKS)
        elif name == RELAY:
            self.stop_relay(signal.SIGKILL)
        elif name == "postgres":
            patroni.crash("primary", self.kept(name))
        elif not self.kept(name).stop(signal.SIGKILL):
            raise ScriptError(f"cannot kill {name}: it is not running")


_STARTS: dict[str, Callable[[ServerDirectory, int, Path | None], list[str]]] = {
    "postgres": patroni.start,
    "kafka": kafka.start,
    "redis": redis.start,
    "haproxy": haproxy.start,
    "nginx": nginx.start,
    "prometheus": prometheus.start,
}


def add_settings(file: Path, *lines: str) -> None:
    """Add settings to a TOML file above its first table, replacing existing settings with the same
    names.
    """
    names = {line.partition("=")[0].strip() for line in lines}
    kept = [
        line
        for line in file.read_text().splitlines()
        if line.partition("=")[0].strip() not in names
    ]
    at = next((number for number, line in enumerate(kept) if line.startswith("[")), len(kept))
    file.write_text("\n".join([*kept[:at], *lines, "", *kept[at:]]) + "\n")
