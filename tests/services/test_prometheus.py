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

from localnet.network import BOOKS, OBSERVER, LocalNetwork, free_ports, wait_until
from servers.prometheus import MonitoringServers, start_pair
from servers.server_folder import ServerDirectory
from tallystick.cli.bootstrap.tokens import issue, load_issuer
from tallystick.network.wire.genesis import chain_of, genesis_from_json, genesis_hash
from tallystick.server.auth.tokens import Scope

DAY_S = 86_400


@dataclass
class Person:
    """Records Alertmanager notifications. Each one names its receiver and its alerts."""

    messages: list[dict[str, Any]] = field(default_factory=list)

    def heard(self, alarm: str, **labels: str) -> list[dict[str, Any]]:
        """Return the notifications that contain this alert with these labels."""
        wanted = {"alertname": alarm, **labels}.items()
        return [
            each
            for each in self.messages
            if any(wanted <= one["labels"].items() for one in each["alerts"])
        ]

    def wait(self, alarm: str, **labels: str) -> dict[str, Any]:
        wait_until(lambda: self.heard(alarm, **labels), f"nobody tells of {alarm}", 120.0)
        return self.heard(alarm, **labels)[0]


@dataclass(frozen=True)
class Watched:
    network: LocalNetwork
    pair: MonitoringServers
    person: Person


@pytest.fixture(scope="module")
def person() -> Iterator[tuple[Person, str]]:
    found = Person()

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            found.messages.append(json.loads(self.rfile.read(int(self.headers["Content-Length"]))))
            self.send_response(200)
            self.end_headers()

        def log_message(self, *_: object) -> None: ...

    server = HTTPServer(("127.0.0.1", 0), Handler)
    thread = threading.Thread(target=server.serve_forever)
    thread.start()
    yield found, f"http://127.0.0.1:{server.server_port}/"
    server.shutdown()
    thread.join()
    server.server_close()


@pytest.fixture(scope="module")
def watched(
    kept: Callable[[str], ServerDirectory],
    person: tuple[Person, str],
    tmp_path_factory: pytest.TempPathFactory,
) -> Iterator[Watched]:
    """Four validators, an observer, and a books service whose token expires in 20 days."""
    network = LocalNetwork.init(tmp_path_factory.mktemp("watched") / "network")
    _shorten_token(network.folder, days=20)
    try:
        network.start_all()
        network.start(BOOKS)
        found, address = person
        ports = free_ports(2, first=9_100)
        yield Watched(
            network, start_pair(kept("prometheus"), ports, network.folder, address), found
        )
    finally:
        network.stop()


def _shorten_token(folder: Path, days: int) -> None:
    chain = chain_of(genesis_hash(genesis_from_json((folder / "genesis.json").read_bytes())))
    ends_s = int(time.time()) + days * DAY_S
    key = load_issuer(folder / "tokens")
    token = issue(key, chain, BOOKS, (Scope.READ_ALL,), None, ends_s)
    (folder / "tokens" / "books.jwt").write_text(token)


def test_every_server_is_asked_over_tls_and_answers(watched: Watched) -> None:
    everybody = {*watched.network.members, OBSERVER, BOOKS}

    def answering() -> set[str]:
        return {each["metric"]["node"] for each in watched.pair.value("up == 1")}

    wait_until(lambda: answering() == everybody, "somebody is not scraped", 40.0)


def test_a_token_that_ends_within_a_month_is_told(watched: Watched) -> None:
    told = watched.person.wait("ExpiresIn30Days")
    assert told["receiver"] == "ticket"
    assert [each["annotations"]["summary"] for each in told["alerts"]] == [
        "The token of books expires within 30 days"
    ]


def test_a_configuration_that_cannot_be_taken_over_is_told(watched: Watched) -> None:
    network = watched.network
    config = network.folder_of("bank-b") / "node.toml"
    sound = config.read_text()
    config.write_text("no_such_setting = 1\n" + sound)
    network.running["bank-b"].process.send_signal(signal.SIGHUP)
    told = watched.person.wait("ConfigurationUnusable")
    assert {each["labels"]["node"] for each in told["alerts"]} == {"bank-b"}
    config.write_text(sound)
    network.running["bank-b"].process.send_signal(signal.SIGHUP)
    wait_until(
        lambda: not watched.pair.value("tallystick_configuration_usable == 0"), "no end", 20.0
    )


def test_a_killed_node_is_one_page(watched: Watched) -> None:
    watched.network.kill("bank-d")
    # Two seconds of downtime fire an alert here, so a busy machine may already have caused one for
    # another node.
    told = watched.person.wait("NodeDown", node="bank-d")
    assert told["receiver"] == "page"
    (alarm,) = told["alerts"]
    assert alarm["annotations"]["summary"] == "bank-d is not responding"
    assert alarm["annotations"]["runbook"].endswith("alarms.md#nodedown")
    # The other nodes report the validator as unreachable. That follows from the first alert, so it
    # is suppressed.
    held_back = watched.pair.wait_alarm("MemberUnreachable")
    assert held_back["status"]["state"] == "suppressed"
    assert not watched.person.heard("MemberUnreachable")
