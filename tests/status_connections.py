"""Keeps a connection to each replica, because a TLS handshake costs more than a status request."""

import json
from contextlib import suppress
from http.client import HTTPException, HTTPSConnection
from typing import Any

from localnet.network import LocalNetwork
from tallystick.common.address import to_local_host
from tallystick.network.transport.https_client import HttpsClient
from tallystick.network.wire.client_level import LEVEL_HEADERS


class _StatusConnection(HTTPSConnection):
    def __init__(self, client: HttpsClient) -> None:
        host = to_local_host(client.host)
        super().__init__(host, client.port, timeout=client.timeout_s, context=client.context)
        self._headers = {**LEVEL_HEADERS, "Authorization": f"Bearer {client.token}"}

    def fetch_status(self) -> dict[str, Any]:
        try:
            self.request("GET", "/v1/status", headers=self._headers)
            response = self.getresponse()
            body = response.read()
        except HTTPException as error:
            raise ConnectionError(str(error)) from error
        if response.status != 200:
            raise ConnectionError(f"HTTP {response.status}")
        return json.loads(body)


_idle_connections: dict[int, dict[str, _StatusConnection]] = {}
"""By the network's identity and the replica's name. A thread removes the one that it uses."""


def fetch_status(network: LocalNetwork, name: str) -> dict[str, Any]:
    """Return a replica's `/v1/status`, or raise `OSError`."""
    connections = _idle_connections.setdefault(id(network), {})

    def fetch_and_keep(connection: _StatusConnection) -> dict[str, Any]:
        try:
            status = connection.fetch_status()
        except OSError:
            connection.close()
            raise
        if connections.setdefault(name, connection) is not connection:
            connection.close()
        return status

    if connection := connections.pop(name, None):
        with suppress(OSError):  # the replica has restarted, or has new credentials
            return fetch_and_keep(connection)
    return fetch_and_keep(_StatusConnection(network.create_client(name)))


def close_connections(network: object) -> None:
    for connection in list(_idle_connections.pop(id(network), {}).values()):
        connection.close()
