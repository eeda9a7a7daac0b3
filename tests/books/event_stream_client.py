"""A test client that reads the books service's event stream like a browser's EventSource."""

import http.client
import json
from dataclasses import dataclass, field
from typing import Any, Self

from localnet.waiting import TIMEOUT_S
from tests.security.raw_client import RawHttpsClient


@dataclass
class ServerSentEvent:
    """One server-sent event."""

    id: str | None = None
    kind: str = "message"
    data: list[str] = field(default_factory=list)

    @property
    def document(self) -> Any:
        return json.loads("\n".join(self.data))


class EventStreamClient:
    """An open event stream, used as a context manager."""

    def __init__(
        self,
        edge: RawHttpsClient,
        path: str,
        token: str,
        last_event_id: str = "",
        timeout_s: float = TIMEOUT_S,
    ) -> None:
        self._connection = http.client.HTTPSConnection(
            edge.host, edge.port, timeout=timeout_s, context=edge.create_ssl_context()
        )
        headers = {"Authorization": f"Bearer {token}", "Accept": "text/event-stream"}
        if last_event_id:
            headers["Last-Event-ID"] = last_event_id
        self._connection.request("GET", path, headers=headers)
        self.answer = self._connection.getresponse()
        self.last_event_id = last_event_id

    def next(self) -> ServerSentEvent | None:
        """Return the next event, with or without data, or None if the stream has ended."""
        event, is_empty = ServerSentEvent(), True
        while line := self.answer.readline().decode().rstrip("\n"):
            is_empty = False
            name, _, value = line.partition(": ")
            match name:
                case "id":
                    event.id = self.last_event_id = value
                case "event":
                    event.kind = value
                case "data":
                    event.data.append(value)
        return None if is_empty else event

    def read_data_event(self) -> ServerSentEvent | None:
        """Return the next event that is not a position update."""
        while (event := self.next()) is not None and event.kind == "position":
            pass
        return event

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._connection.close()
