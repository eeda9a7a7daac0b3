"""Tests servers and their local clients in network namespaces with IPv4, IPv6 or both."""

import os
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from tallystick.network.transport.listen_socket import resolve_listen_host

UNSHARE = ["unshare", "--map-root-user", "--net"]
CHECK_SERVERS = """
import asyncio, socket, sys
from dataclasses import replace
from pathlib import Path
import uvloop
from localnet.gateway import LocalGateway, set_up_gateways
from localnet.network import LocalNetwork
from prometheus_client import CollectorRegistry
from tallystick.deploy.validator.node_query import query_node
from tallystick.common.address import HostPort
from tallystick.node.config import load_config
from tallystick.node.preflight import check_listen_address
from tallystick.server.http.health_server import HealthServer
from tallystick.services.books.app.processes import open_books
from tallystick.services.books.app.web3_server import Web3Server
from tallystick.services.runtime.books_config import load_config as load_books
from tallystick.services.iso.config import load_config as load_gateway
from tallystick.services.iso.http_client import _connect
from tallystick.services.iso.service import open_gateway
from tallystick.testing import running_network

folder, loopbacks = Path(sys.argv[1]), sys.argv[2:]
HealthServer.__abstractmethods__ = frozenset()

async def check_health_server():
    reachable = {"::": loopbacks, "127.0.0.1": loopbacks[:1], "localhost": ["localhost"]}
    for host, addresses in reachable.items():
        check_listen_address(host, 7000)
        server = HealthServer(str(HostPort(host, 7000)), CollectorRegistry())
        await server.start()
        for address in addresses:
            socket.create_connection((address, 7000)).close()
        await server.stop()

async def check_web3(source):
    config = load_books(source)
    database = open_books(config, source)
    server = Web3Server(config, source, database, "127.0.0.1", 7001)
    await server.start()
    socket.create_connection((loopbacks[0], 7001)).close()
    await server.stop()
    await database.close()

async def check_gateway(source, token):
    config = load_gateway(source)
    async with open_gateway(config, source) as gateway:
        listen = HostPort.parse(config.listen)
        await gateway.server.start(listen.host, listen.port)
        client = _connect(config, token)._https
        assert (await asyncio.to_thread(client.request, "GET", "/healthz"))[0] == 200
        await gateway.server.stop()

uvloop.run(check_health_server())
with running_network(folder, members=2) as network:
    config = load_config(folder / "nodes/bank-a/node.toml")
    assert config.api_host == loopbacks[0]
    for host in ("::", "127.0.0.1"):
        assert "ready" in query_node(replace(config, api_host=host), "/readyz", None)
    network.start_books()
    with network.blocking_wallet("bank-a") as wallet:
        wallet.history()
    uvloop.run(check_web3(folder / "books/books.toml"))
    gateway = LocalGateway(LocalNetwork(folder), "bank-a", port=7002)
    set_up_gateways(gateway)
    uvloop.run(check_gateway(gateway.config, gateway.folder / "hub.jwt"))
"""


@pytest.mark.parametrize(
    ("setup", "loopbacks"),
    [
        ("ip address del 127.0.0.1/8 dev lo", ["::1"]),
        pytest.param("ip address del ::1/128 dev lo", ["127.0.0.1"], marks=pytest.mark.long),
        pytest.param("true", ["127.0.0.1", "::1"], marks=pytest.mark.long),
    ],
    ids=["IPv6", "IPv4", "both"],
)
def test_servers_and_clients_use_the_available_address_families(tmp_path, setup, loopbacks):
    probe = [*UNSHARE, "sh", "-c", "ip link set lo up && ip address del ::1/128 dev lo"]
    if subprocess.run(probe, check=False, capture_output=True).returncode:
        pytest.skip("cannot create a network namespace with IPv6")
    hosts = tmp_path / "hosts"
    hosts.write_text("127.0.0.1 localhost\n::1 localhost\n")
    script = f'ip link set lo up && {setup} && mount --bind "$0" /etc/hosts && exec "$@"'
    check = [sys.executable, "-c", CHECK_SERVERS, tmp_path / "net", *loopbacks]
    command = [*UNSHARE, "--mount", "sh", "-c", script, hosts, *check]
    env = os.environ | {"PYTHONPATH": str(Path(__file__).parents[3] / "scripts")}
    process = subprocess.run(command, check=False, capture_output=True, text=True, env=env)
    assert process.returncode == 0, process.stderr


def test_wildcard_means_ipv4_if_the_kernel_has_no_ipv6(monkeypatch):
    monkeypatch.setattr(socket, "has_dualstack_ipv6", lambda: False)
    assert resolve_listen_host("::") == ["0.0.0.0"]
