"""Simulates a connection that fails at the worst moment: the client connects to every node, but its
request never arrives.

The client cannot distinguish this from a payment that was received and whose response was lost. No
Tallystick code is mocked. Each endpoint is a real node behind a proxy that forwards the start of
the TLS handshake and drops everything that the client sends after it.
"""

import contextlib
import json
import socket
import socketserver
import threading
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import urlsplit

from localnet.network import LocalNetwork


class _DroppingProxy(socketserver.ThreadingTCPServer):
    daemon_threads = True

    def __init__(self, node: tuple[str, int]) -> None:
        super().__init__(("127.0.0.1", 0), _DroppingHandler)
        self.node = node


class _DroppingHandler(socketserver.BaseRequestHandler):
    server: _DroppingProxy

    def handle(self) -> None:
        with socket.create_connection(self.server.node) as upstream, contextlib.suppress(OSError):
            upstream.sendall(self.request.recv(65_536))
            while data := upstream.recv(65_536):
                self.request.sendall(data)


@contextlib.contextmanager
def dropping_connections(network: LocalNetwork, path: Path) -> Iterator[None]:
    """Write a network file to `path` whose endpoints drop all requests. The proxies run until the
    `with` block exits.
    """
    document = network.document
    with contextlib.ExitStack() as stack:
        for entry in document["endpoints"]:
            url = urlsplit(entry["url"])
            server = stack.enter_context(_DroppingProxy((str(url.hostname), int(url.port or 443))))
            threading.Thread(target=server.serve_forever, daemon=True).start()
            stack.callback(server.shutdown)
            entry["url"] = f"https://127.0.0.1:{server.server_address[1]}"
        path.write_text(json.dumps(document))
        yield
