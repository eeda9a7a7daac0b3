"""Prometheus scrapes a real network, and Alertmanager sends the alerts to a web server that records
them.
"""

import json
import signal
import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any

import pytest

from localnet.network import BOOKS, OBSERVER, LocalNetwork, find_free_ports, get_first_port
from localnet.waiting import wait_until
from servers.prometheus import MonitoringServers, start_servers
from servers.server_folder import ServerDirectory
from tallystick.deploy.credentials.tokens import issue_token, load_issuer
from tallystick.network.wire.genesis import chain_of, genesis_from_json, genesis_hash
from tallystick.server.auth.tokens import Scope

DAY_S = 86_400


@dataclass
class NotificationRecorder:
    """Records Alertmanager notifications. Each one names its receiver and its alerts."""

    messages: list[dict[str, Any]] = field(default_factory=list)

    def find_notifications(self, alarm: str, **labels: str) -> list[dict[str, Any]]:
        """Return the notifications that contain this alert with these labels."""
        expected_labels = {"alertname": alarm, **labels}.items()
        return [
            message
            for message in self.messages
            if any(expected_labels <= entry["labels"].items() for entry in message["alerts"])
        ]

    def wait(self, alarm: str, **labels: str) -> dict[str, Any]:
        wait_until(lambda: self.find_notifications(alarm, **labels), f"nobody tells of {alarm}")
        return self.find_notifications(alarm, **labels)[0]


@dataclass(frozen=True)
class MonitoredNetwork:
    network: LocalNetwork
    monitoring: MonitoringServers
    person: NotificationRecorder


@pytest.fixture(scope="module")
def alert_receiver() -> Iterator[tuple[NotificationRecorder, str]]:
    recorder = NotificationRecorder()

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            recorder.messages.append(
                json.loads(self.rfile.read(int(self.headers["Content-Length"])))
            )
            self.send_response(200)
            self.end_headers()

        def log_message(self, *_: object) -> None: ...

    server = HTTPServer(("127.0.0.1", 0), Handler)
    thread = threading.Thread(target=server.serve_forever)
    thread.start()
    yield recorder, f"http://127.0.0.1:{server.server_port}/"
    server.shutdown()
    thread.join()
    server.server_close()


@pytest.fixture(scope="module")
def monitored_network(
    make_server_dir: Callable[[str], ServerDirectory],
    alert_receiver: tuple[NotificationRecorder, str],
    tmp_path_factory: pytest.TempPathFactory,
) -> Iterator[MonitoredNetwork]:
    """Four validators, an observer, and a books service whose token expires in 20 days."""
    network = LocalNetwork.init(tmp_path_factory.mktemp("watched") / "network")
    _shorten_token(network.folder, days=20)
    try:
        network.start_all()
        network.start(BOOKS)
        recorder, address = alert_receiver
        ports = find_free_ports(2, get_first_port() + 1_500)
        yield MonitoredNetwork(
            network,
            start_servers(make_server_dir("prometheus"), ports, network.folder, address),
            recorder,
        )
    finally:
        network.stop()


def _shorten_token(folder: Path, days: int) -> None:
    chain = chain_of(genesis_hash(genesis_from_json((folder / "genesis.json").read_bytes())))
    expires_s = int(time.time()) + days * DAY_S
    key = load_issuer(folder / "tokens")
    token = issue_token(key, chain, BOOKS, (Scope.READ_ALL,), None, expires_s)
    (folder / "tokens" / "books.jwt").write_text(token)


def test_every_server_is_scraped_over_tls(monitored_network: MonitoredNetwork) -> None:
    all_servers = {*monitored_network.network.members, OBSERVER, BOOKS}

    def list_servers_up() -> set[str]:
        return {
            sample["metric"]["node"] for sample in monitored_network.monitoring.query("up == 1")
        }

    wait_until(lambda: list_servers_up() == all_servers, "somebody is not scraped")


def test_token_expiring_within_30_days_raises_alert(monitored_network: MonitoredNetwork) -> None:
    notification = monitored_network.person.wait("ExpiresIn30Days")
    assert notification["receiver"] == "ticket"
    assert [alert["annotations"]["summary"] for alert in notification["alerts"]] == [
        "The token of books expires within 30 days"
    ]


def test_unusable_configuration_raises_alert(monitored_network: MonitoredNetwork) -> None:
    network = monitored_network.network
    config = network.node_folder("bank-b") / "node.toml"
    valid_config = config.read_text()
    config.write_text("no_such_setting = 1\n" + valid_config)
    network.running["bank-b"].process.send_signal(signal.SIGHUP)
    notification = monitored_network.person.wait("ConfigurationUnusable")
    assert {alert["labels"]["node"] for alert in notification["alerts"]} == {"bank-b"}
    config.write_text(valid_config)
    network.running["bank-b"].process.send_signal(signal.SIGHUP)
    wait_until(
        lambda: not monitored_network.monitoring.query("tallystick_configuration_usable == 0"),
        "no end",
    )


def test_killed_node_triggers_single_pager_alert(monitored_network: MonitoredNetwork) -> None:
    monitored_network.network.kill("bank-d")
    # Two seconds of downtime fire an alert here, so a busy machine may already have caused one for
    # another node.
    notification = monitored_network.person.wait("NodeDown", node="bank-d")
    assert notification["receiver"] == "page"
    (alert,) = notification["alerts"]
    assert alert["annotations"]["summary"] == "bank-d is not responding"
    assert alert["annotations"]["runbook"].endswith("alarms.md#nodedown")
    # The other nodes report the validator as unreachable. That follows from the first alert, so it
    # is suppressed.
    suppressed_alert = monitored_network.monitoring.wait_for_alert("MemberUnreachable")
    assert suppressed_alert["status"]["state"] == "suppressed"
    assert not monitored_network.person.find_notifications("MemberUnreachable")
