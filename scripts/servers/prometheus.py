"""Runs Prometheus and Alertmanager for a network. Prometheus scrapes the nodes and the books
service, and Alertmanager groups the alerts and sends notifications.

Both use the files from `tallystick network alarms`, with all durations divided by `SPEEDUP` so that
alerts fire within seconds. Both listen only on loopback, with clustering disabled.
"""

import json
import os
import shutil
import signal
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from localnet.errors import ScriptError
from localnet.network import http_get
from localnet.waiting import TIMEOUT_S, wait_until
from servers.server_folder import ServerDirectory, install_packages
from tallystick.common.errors import OperationalError
from tallystick.deploy.alerts.config_folder import (
    MonitoringOptions,
    find_metrics_token,
    write_monitoring_config,
)

PORT: Final = 9090
"""The default port of Prometheus. Alertmanager uses the next port."""
SPEEDUP: Final = 15
"""The factor by which durations are shortened: Prometheus scrapes every second, and alerts fire 15
times sooner.
"""
USER: Final = "prometheus"
"""The user for both servers, created by the Debian packages."""
PROGRAMS: Final = {"prometheus": "prometheus", "alertmanager": "prometheus-alertmanager"}
"""Maps each process name to the name of its Debian program and package."""


@dataclass(frozen=True, slots=True)
class MonitoringServers:
    """A running Prometheus and Alertmanager."""

    kept: ServerDirectory
    port: int

    def list_alerts(self) -> list[dict[str, Any]]:
        """Return Alertmanager's current alerts. Each has `labels`, `annotations` and `status`,
        whose `state` is `suppressed` if the alert is muted.
        """
        return list(_get_json(self.port + 1, "/api/v2/alerts"))

    def wait_for_alert(
        self, name: str, seconds: float = TIMEOUT_S, **labels: str
    ) -> dict[str, Any]:
        """Wait until Alertmanager has an alert with this name and these labels, and return it.
        Raise `ScriptError` on timeout.
        """
        expected_labels = {"alertname": name, **labels}

        def find_matching_alerts() -> list[dict[str, Any]]:
            return [
                alert
                for alert in self.list_alerts()
                if expected_labels.items() <= alert["labels"].items()
            ]

        wait_until(find_matching_alerts, f"the alert {name} did not fire", seconds)
        return find_matching_alerts()[0]

    def query(self, expression: str) -> list[dict[str, Any]]:
        """Run a PromQL query and return a list of {metric, value} results."""
        from urllib.parse import quote

        return list(
            _get_json(self.port, f"/api/v1/query?query={quote(expression)}")["data"]["result"]
        )


def start(
    directory: ServerDirectory, port: int = 0, network: Path | None = None, webhook: str = ""
) -> list[str]:
    """Start Prometheus and Alertmanager for a network, and return usage instructions.

    `port` is Prometheus's port; 0 reuses the previous one. Alerts are posted to `webhook`.
    """
    servers = start_servers(directory, port, network, webhook)
    return [
        (
            f"Prometheus is running at http://127.0.0.1:{servers.port}/targets and "
            f"http://127.0.0.1:{servers.port}/alerts"
        ),
        f"To list the alerts: curl http://127.0.0.1:{servers.port + 1}/api/v2/alerts",
        f"  or: amtool alert --alertmanager.url=http://127.0.0.1:{servers.port + 1}",
        (
            f"Alerts fire {SPEEDUP} times sooner than with the settings from `tallystick network "
            "alarms`, so that you can try them quickly."
        ),
        f"To stop both: ./scripts/services stop prometheus --folder {directory.folder.parent}",
    ]


def install_programs() -> None:
    """Install the missing Debian packages, or raise `ScriptError`."""
    if missing := [package for package in PROGRAMS.values() if shutil.which(package) is None]:
        install_packages(*missing)


def start_servers(
    directory: ServerDirectory, port: int, network: Path | None, webhook: str = ""
) -> MonitoringServers:
    """Start or reload both servers for `network`, or for the previously monitored network if it is
    None.
    """
    install_programs()
    folder = directory.create(USER)
    servers = MonitoringServers(directory, directory.choose_port(port, PORT, 2))
    if network is not None:
        _write_config(servers, network, webhook)
    elif not (folder / "prometheus.yml").exists():
        raise ScriptError("specify the network to monitor with --network DIR")
    pids = dict(directory.iter_processes())
    for name, command in _build_commands(servers).items():
        if name in pids:
            os.kill(pids[name], signal.SIGHUP)  # reload the configuration
        else:
            directory.start(name, command, USER)
    for offset, name in enumerate(PROGRAMS):
        wait_until(
            _make_readiness_probe(servers.port + offset),
            f"{name} is not responding; see {folder}/{name}.log",
        )
    return servers


def _write_config(servers: MonitoringServers, network: Path, webhook: str) -> None:
    """Write the configuration files for a network, owned by the servers' user."""
    folder = servers.kept.folder
    (folder / "alertmanager.yml").unlink(missing_ok=True)
    options = MonitoringOptions(
        token=find_metrics_token(network),
        webhook=webhook,
        alertmanager=f"127.0.0.1:{servers.port + 1}",
        haste=SPEEDUP,
    )
    try:
        write_monitoring_config(network, folder, options)
    except (OSError, OperationalError) as error:
        raise ScriptError(str(error)) from None
    if os.getuid() == 0:
        for path in (folder, *folder.rglob("*")):
            shutil.chown(path, USER)


def _build_commands(servers: MonitoringServers) -> dict[str, list[str]]:
    folder = servers.kept.folder
    return {
        "prometheus": [
            "prometheus",
            f"--config.file={folder}/prometheus.yml",
            f"--storage.tsdb.path={folder}/samples",
            f"--web.listen-address=127.0.0.1:{servers.port}",
            f"--web.external-url=http://127.0.0.1:{servers.port}/",  # or links would use the host name
        ],
        "alertmanager": [
            "prometheus-alertmanager",
            f"--config.file={folder}/alertmanager.yml",
            f"--storage.path={folder}/told",
            f"--web.listen-address=127.0.0.1:{servers.port + 1}",
            f"--web.external-url=http://127.0.0.1:{servers.port + 1}/",
            "--cluster.listen-address=",
        ],
    }


def _make_readiness_probe(port: int) -> Callable[[], bool]:
    """Return a function that checks whether the server on `port` is ready."""

    def is_ready() -> bool:
        try:
            return http_get(port, "/-/ready")[0] == 200
        except OSError:
            return False

    return is_ready


def _get_json(port: int, path: str) -> Any:
    status, body = http_get(port, path)
    if status != 200:
        raise ScriptError(f"port {port} returned HTTP {status} for {path}: {body[:300]!r}")
    return json.loads(body)
