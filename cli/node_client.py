"""HTTPS client with which the `tallystick ledger` commands read blocks and backup rows from a
running node.

The client trusts only the given certificate.
"""

import http.client
import json
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import urlsplit

from tallystick.cli.node_request import pinned_tls_context
from tallystick.network.wire.errors import OperationalError
from tallystick.node.maintenance.backup_segments import BackupStreamDecoder, Row

SECONDS_MAX = 30.0
"""Timeout for a response, and between the chunks of a streamed response."""
ANSWER_BYTES_MAX = 64 * 1024 * 1024
PIECE_BYTES = 256 * 1024


@dataclass(frozen=True, slots=True)
class NodeClient:
    """Blocking client for one node's API, with a pinned certificate and a bearer token."""

    host: str
    port: int
    certificate: Path
    token: str

    @classmethod
    def at(cls, url: str, certificate: Path, token: str) -> "NodeClient":
        parts = urlsplit(url)
        if parts.scheme != "https" or parts.hostname is None or parts.path not in ("", "/"):
            raise OperationalError(f"{url} is not a valid node URL; expected https://HOST:PORT")
        return cls(parts.hostname, parts.port or 443, certificate, token)

    def read(self, path: str) -> bytes:
        """Send a GET request and return the response body. Raise `OperationalError` with the node's
        reason if it refuses.
        """
        connection = self._connection()
        try:
            return self._asked(connection, path).read(ANSWER_BYTES_MAX)
        except (OSError, http.client.HTTPException) as error:
            raise OperationalError(f"no response from {self.host}:{self.port}: {error}") from None
        finally:
            connection.close()

    def rows(self) -> Iterator[list[Row]]:
        """Stream the rows of the node's current certified ledger, in the chunks in which they
        arrive.
        """
        connection, unframing = self._connection(), BackupStreamDecoder()
        try:
            answer = self._asked(connection, "/v1/operations/backup")
            while piece := answer.read(PIECE_BYTES):
                yield list(unframing.feed(piece))
        except (OSError, http.client.HTTPException) as error:
            raise OperationalError(f"the node's response was interrupted: {error}") from None
        finally:
            connection.close()
        unframing.finish()

    def _connection(self) -> http.client.HTTPSConnection:
        try:
            context = pinned_tls_context(self.certificate)
        except OSError as error:
            raise OperationalError(f"{self.certificate}: {error}") from None
        return http.client.HTTPSConnection(
            self.host, self.port, timeout=SECONDS_MAX, context=context
        )

    def _asked(
        self, connection: http.client.HTTPSConnection, path: str
    ) -> http.client.HTTPResponse:
        headers = {"Authorization": f"Bearer {self.token}"} if self.token else {}
        try:
            connection.request("GET", path, headers=headers)
            answer = connection.getresponse()
        except (OSError, http.client.HTTPException) as error:
            raise OperationalError(f"no response from {self.host}:{self.port}: {error}") from None
        if answer.status != 200:
            raise OperationalError(f"the node refused {path}: {_problem(answer.read(65_536))}")
        return answer


def _problem(body: bytes) -> str:
    try:
        document = json.loads(body)
        return f"{document['code']}: {document['detail']}"
    except (ValueError, KeyError, TypeError):
        return "no reason given"
