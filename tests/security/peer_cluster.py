"""Validators' peer transports, connected over TLS on loopback."""

import ssl
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field, replace
from pathlib import Path
from random import Random

from aiohttp import ClientSession, ClientWebSocketResponse, TCPConnector

from tallystick.network.handshake import PROTOCOL_VERSION, SUBPROTOCOL, Hello, get_role
from tallystick.network.transport.peer import Peer
from tallystick.network.transport.peer_connections import ListenAddress, PeerConnections
from tallystick.network.transport.tls import (
    Identity,
    create_client_context,
    create_tls_identity,
    spki_hash,
)
from tallystick.network.wire.ids import NodeId
from tallystick.node.runtime.clock import WallClock

GENESIS = bytes(range(32))
CHAIN = 77
WebSocket = ClientWebSocketResponse[bool]


@dataclass
class RecordingSink:
    """A sink that records events."""

    up: list[NodeId] = field(default_factory=list)
    down: list[NodeId] = field(default_factory=list)
    frames: list[tuple[NodeId, bytes]] = field(default_factory=list)

    def on_peer_up(self, peer: NodeId) -> None:
        self.up.append(peer)

    def on_peer_down(self, peer: NodeId) -> None:
        self.down.append(peer)

    def on_frame(self, peer: NodeId, frame: bytes) -> bool:
        self.frames.append((peer, frame))
        return True


class PeerCluster:
    """The identities of several nodes in one directory, and the running nodes."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.peers: dict[NodeId, Peer] = {}
        self.running: list[PeerConnections] = []
        self.clock = WallClock()

    def ensure_identity(self, node: int) -> Identity:
        files = Identity(self.folder / f"{node}.key", self.folder / f"{node}.crt")
        if not files.key.exists():
            create_tls_identity(f"node-{node}", files.key, files.certificate)
            self.pin(node)
        return files

    def pin(self, node: int) -> None:
        pem = (self.folder / f"{node}.crt").read_text()
        self.peers[NodeId(node)] = Peer(NodeId(node), f"node-{node}", spki_hash(pem.encode()), pem)

    def hello(self, node: int) -> Hello:
        return Hello(PROTOCOL_VERSION, CHAIN, GENESIS, NodeId(node), get_role(NodeId(node)).value)

    async def start(
        self, node: int, peers: tuple[int, ...], hello: Hello | None = None, listens: bool = True
    ) -> tuple[PeerConnections, RecordingSink]:
        for node_id in (node, *peers):
            self.ensure_identity(node_id)
        links = PeerConnections(
            hello or self.hello(node),
            self.ensure_identity(node),
            [self.peers[NodeId(peer)] for peer in peers],
            ListenAddress("127.0.0.1", 0) if listens else None,
            clock=self.clock,
            jitter=Random(node),
        )
        sink = RecordingSink()
        links.attach(sink)
        await links.start()
        self.running.append(links)
        if listens:
            self.set_port(node, links.port)
        return links, sink

    def set_port(self, node: int, port: int) -> None:
        """Set the port at which the other nodes reach this node from now on."""
        peer = self.peers[NodeId(node)]
        self.peers[NodeId(node)] = replace(peer, host="127.0.0.1", port=port)

    async def dial_raw(
        self, node: int, target: int, change: Callable[[ssl.SSLContext], object] = lambda _: None
    ) -> tuple[ClientSession, Awaitable[WebSocket]]:
        """Connect manually with `node`'s certificate, so that a test can send what
        `PeerConnections` never would.
        """
        context = create_client_context(
            self.ensure_identity(node), [self.peers[NodeId(target)].certificate_pem]
        )
        change(context)
        session = ClientSession(connector=TCPConnector(ssl=context))
        port = self.peers[NodeId(target)].port
        dial = session.ws_connect(
            f"wss://127.0.0.1:{port}/peer", protocols=(SUBPROTOCOL,), max_msg_size=2**26
        )
        return session, _await_dial(dial)


async def _await_dial(dial: object) -> WebSocket:
    return await dial  # type: ignore[misc,no-any-return]
