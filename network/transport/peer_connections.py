"""Maintains one connection between each pair of nodes.

Between validators, the lower id dials and the higher id listens. Observers dial and are never
dialled. If an authenticated peer connects twice, the newer connection wins. `PeerUp` and `PeerDown`
alternate for each peer, and `PeerUp` follows the hello exchange. Frames for a disconnected peer are
dropped and counted; the core repeats its requests after reconnection.

`tallystick.network.transport.dialer` opens connections, and
`tallystick.network.transport.connection` runs them.
"""

import asyncio
import ssl
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from itertools import count
from random import Random

import structlog
from aiohttp import (
    ClientError,
    ClientSession,
    ClientTimeout,
    ClientWebSocketResponse,
    TCPConnector,
    WSServerHandshakeError,
    web,
)

from tallystick.common.background_tasks import in_background
from tallystick.network.handshake import HEARTBEAT_SECONDS, Hello, Role, back_off_ms, dials, role_of
from tallystick.network.peer_rate_limits import PeerBudget
from tallystick.network.transport.connection import (
    CLOSE_SECONDS_MAX,
    HelloRefused,
    Link,
    PeerSink,
    Socket,
    exchange_hellos,
    shut,
)
from tallystick.network.transport.dialer import DIAL_SECONDS_MAX, PATH, connect, explain_dial_error
from tallystick.network.transport.listen_socket import listen as begin_to_listen
from tallystick.network.transport.tls import (
    Identity,
    dialing_context,
    listening_context,
    presented_key,
    spki_hash,
    trust,
)
from tallystick.network.wire import bounds
from tallystick.network.wire.errors import OperationalError, present
from tallystick.network.wire.ids import NodeId

ADMISSION_SECONDS = 1.0
"""How often connected peers are checked. A removed validator is disconnected within this time."""

PROBE_SECONDS = 3
"""How often a node that has never been connected probes its peers for the reason (`_probe`)."""

HANDSHAKE_SECONDS_MAX = DIAL_SECONDS_MAX
"""The TLS handshake timeout for incoming connections, equal to the dial timeout.

Without it, an idle client would hold a file descriptor for asyncio's default of one minute.
"""

_log = structlog.get_logger("links")


@dataclass(frozen=True, slots=True)
class Peer:
    """A peer node's identity and, if this node dials it, its address."""

    node: NodeId
    name: str
    tls_key_hash: bytes
    """The 32-byte pinned key hash, from genesis for validators and from the configuration for
    observers.
    """
    certificate_pem: str
    host: str = ""
    port: int = 0
    fault: str = ""
    """The reason why `certificate_pem` is empty, if it is. Such a peer is never connected."""


@dataclass(frozen=True, slots=True)
class ListenAddress:
    """The address on which this node accepts peer connections."""

    host: str
    port: int
    """The TCP port. If 0, the operating system chooses one, which is available as `Links.port`."""


@dataclass(slots=True)
class LinkCounters:
    """Counts of dials, refused connections and dropped frames since startup."""

    dials: int = 0
    refused: int = 0
    dropped_while_down: int = 0
    dropped_for_room: int = 0


class Links:
    """Manages a node's connections to its peers, over aiohttp WebSockets and mutual TLS 1.3.

    Implements `tallystick.node.runtime.event_loop.Network`.
    """

    def __init__(
        self,
        hello: Hello,
        identity: Identity,
        peers: Sequence[Peer],
        listen: ListenAddress | None,
        *,
        clock: Callable[[], int],
        jitter: Random,
    ) -> None:
        """Configure the peer connections. Pass `listen=None` for an observer.

        Raises `OperationalError` if this node's key and certificate are unusable. A peer whose
        certificate does not match its pinned key is not connected, and is listed in `faults`.
        """
        self._hello = hello
        self._listen = listen
        self._clock = clock
        self._jitter = jitter
        self._peers: dict[NodeId, Peer] = {}
        self._by_key: dict[bytes, NodeId] = {}
        self._others: tuple[NodeId, ...] = ()
        self.faults: dict[NodeId, str] = {}
        """The configuration error of each peer that cannot be connected."""
        self._dialing = dialing_context(identity, ())
        self._listening = listening_context(identity, ()) if listen is not None else None
        self._told: dict[NodeId, str] = {}
        """The last logged connection error of each peer, so that retries do not repeat it."""
        self.put_out_by: set[NodeId] = set()
        """The peers that reported that this node was removed from the validator set.

        The set is cleared as soon as any peer accepts a connection.
        """
        self._was_up = False
        self._budgets: dict[NodeId, PeerBudget] = {}
        self._links: dict[NodeId, Link] = {}
        self._dialers: dict[NodeId, asyncio.Task[None]] = {}
        self._looking: asyncio.Task[None] | None = None
        self._know(peers)
        self._sink: PeerSink | None = None
        self._session: ClientSession | None = None
        self._runner: web.AppRunner | None = None
        self._server: asyncio.Server | None = None
        self.port = 0
        self.counters = LinkCounters()
        self._admits: Callable[[NodeId, bytes], bool] = lambda node, tls_key_hash: True

    # Lifecycle

    def attach(self, sink: PeerSink) -> None:
        """Set the receiver of frames and peer events. Call this once, before `start`."""
        self._sink = sink

    def admit_by(self, rule: Callable[[NodeId, bytes], bool]) -> None:
        """Set the predicate that decides whether a (node id, TLS key hash) pair may be connected.

        It is evaluated for each new connection and then every second. By default, every configured
        peer is allowed.
        """
        self._admits = rule

    async def start(self) -> None:
        """Start accepting and opening peer connections, without waiting for any to be established.

        Each new connection is reported with a `PeerUp` event.
        """
        if self._listen is not None and self._listening is not None:
            self.port = await self._begin_to_listen(self._listen, self._listening)
        self._session = ClientSession(
            connector=TCPConnector(ssl=self._dialing, limit=0, enable_cleanup_closed=False),
            timeout=ClientTimeout(total=None, sock_connect=DIAL_SECONDS_MAX),
            auto_decompress=False,
        )
        self._dial_all()
        self._looking = in_background(self._enforce_admission(), "put-out")

    def _know(self, peers: Sequence[Peer]) -> None:
        """Replace the set of known peers.

        TLS still trusts the old certificates, but only the current peers' pinned keys are accepted.
        """
        self.faults = {peer.node: why for peer in peers if (why := pin_fault(peer)) is not None}
        sound = [peer for peer in peers if peer.node not in self.faults]
        known = {peer.certificate_pem for peer in self._peers.values()}
        fresh = [each.certificate_pem for each in sound if each.certificate_pem not in known]
        for context in (self._dialing, self._listening):
            if context is not None:
                trust(context, fresh)
        self._peers = {peer.node: peer for peer in sound}
        self._by_key = {peer.tls_key_hash: peer.node for peer in sound}
        self._others = tuple(each.node for each in sound if role_of(each.node) is Role.MEMBER)
        for node in self._peers:
            self._budgets.setdefault(node, PeerBudget(self._clock()))
        for node, why in self.faults.items():
            self._tell(node, "not connected", why)

    def reconfigure(self, peers: Sequence[Peer], identity: Identity) -> None:
        """Reload the peer list and this node's certificate while running.

        Connections to unchanged peers stay open. If this node's key and certificate are unusable,
        raises `OperationalError` and changes nothing.
        """
        # test first: a failed load also discards the context's previous key
        dialing_context(identity, ())
        for context in (self._dialing, self._listening):
            if context is not None:
                context.load_cert_chain(identity.certificate, identity.key)
        before = self._peers
        self._know(peers)
        for node, link in list(self._links.items()):
            now = self._peers.get(node)
            if now is None or now.tls_key_hash != getattr(before.get(node), "tls_key_hash", None):
                link.end("the configuration has changed")
        if self._session is not None:
            self._dial_all()

    def _dial_all(self) -> None:
        """Start dial tasks for new peers and cancel those of removed peers."""
        wanted = {
            peer.node
            for peer in self._peers.values()
            if dials(self._hello.node, peer.node) and peer.host
        }
        for node in self._dialers.keys() - wanted:
            self._dialers.pop(node).cancel()
        for node in sorted(wanted - self._dialers.keys()):
            self._dialers[node] = in_background(self._dial_for_ever(node), f"dial-{node}")

    async def _enforce_admission(self) -> None:
        """Periodically disconnect peers that are no longer allowed to connect.

        Until this node has had a connection, also probe peers to learn whether it was removed from
        the validator set.
        """
        for second in count(1):
            await asyncio.sleep(ADMISSION_SECONDS)
            if not self._was_up and second % PROBE_SECONDS == 0:
                for silent in [each for each in self._peers.values() if each.host]:
                    if silent.node not in self._dialers:
                        await self._probe(silent)
            for node, link in list(self._links.items()):
                peer = self._peers.get(node)
                if peer is None or not self._admits(node, peer.tls_key_hash):
                    link.end("no longer in the validator set")

    async def stop(self) -> None:
        """Close all connections and the listener. The sink receives no further events."""
        self._sink = None
        for link in self._links.values():
            link.end("the node is stopping")
        lives = [*self._dialers.values(), *([] if self._looking is None else [self._looking])]
        for life in lives:
            life.cancel()
        await asyncio.gather(*lives, return_exceptions=True)
        if self._server is not None:
            self._server.close()
        if self._runner is not None:
            await self._runner.cleanup()
        if self._session is not None:
            await self._session.close()

    # Interface for the driver

    def send(self, to: NodeId | None, frame: bytes, *, promise: bool) -> None:
        """Queue a frame for one peer, or for all other validators if `to` is None."""
        for peer in (to,) if to is not None else self._others:
            link = self._links.get(peer)
            if link is None:
                self.counters.dropped_while_down += 1
            else:
                link.send(frame, promise)

    def blame(self, peer: NodeId) -> None:
        """Count a protocol violation against a peer that sent an invalid frame."""
        link = self._links.get(peer)
        if link is not None:
            link.blame("the replica rejected the frame as invalid")

    @property
    def peers_up(self) -> tuple[NodeId, ...]:
        """The ids of the connected peers, including observers."""
        return tuple(sorted(self._links))

    def garbage_by_peer(self) -> dict[str, float]:
        """Return the number of invalid messages received from each peer since startup."""
        return {str(node): budget.garbage_total for node, budget in self._budgets.items()}

    def outbox_bytes_by_peer(self) -> dict[str, float]:
        """Return the number of bytes queued for each connected peer."""
        return {str(node): link.outbox.size for node, link in self._links.items()}

    # Dialling

    async def _dial_for_ever(self, node: NodeId) -> None:
        """Keep a peer connected, redialling its currently configured address with backoff."""
        attempt = 0
        while True:
            try:
                if not self._budgets[node].is_banned(self._clock()) and await self._dial(
                    self._peers[node]
                ):
                    attempt = 0
            except Exception as error:  # noqa: BLE001  # one broken dial must not be the last
                _log.error("unexpected error while dialling a peer", peer=node, exc_info=error)
            await asyncio.sleep(back_off_ms(attempt, self._jitter.random()) / 1_000)
            attempt += 1

    async def _dial(self, peer: Peer) -> bool:
        """Dial a peer and run the connection until it ends. Return whether it was established."""
        session = self._session
        if session is None:
            return False
        if not self._admits(peer.node, peer.tls_key_hash):
            self._tell(
                peer.node, "not connected", "the pinned key does not belong to a current validator"
            )
            return False
        self.counters.dials += 1
        try:
            socket = await self._connect(session, peer)
        except (ClientError, OSError, TimeoutError) as error:
            self._tell(peer.node, "not connected", explain_dial_error(error))
            return False
        shown = presented_key(socket.get_extra_info("ssl_object"))
        if shown != peer.tls_key_hash:
            self.counters.refused += 1
            self._tell(
                peer.node,
                "not connected",
                f"a different node is listening at {peer.host}:{peer.port}",
            )
            await shut(socket, "your key does not match the node that was dialled")
            return False
        return await self._run(socket, peer.node)

    async def _connect(self, session: ClientSession, peer: Peer) -> ClientWebSocketResponse[bool]:
        """Open a WebSocket to a peer.

        If the peer refuses because this node was removed from the validator set, record that.
        """
        try:
            return await connect(session, peer.host, peer.port)
        except WSServerHandshakeError as error:
            if error.status == web.HTTPGone.status_code and not self._was_up:
                self.put_out_by.add(peer.node)
            raise

    async def _probe(self, peer: Peer) -> None:
        """Contact a peer that has not connected, to learn whether this node is still a validator.

        That peer is the one that should dial, so it always refuses. Its HTTP status gives the
        answer.
        """
        if self._session is None:
            return
        try:
            socket = await self._connect(self._session, peer)
        except (ClientError, OSError, TimeoutError):
            return
        await shut(socket, "this was only a probe; your node must dial this one")

    # Listening

    async def _begin_to_listen(self, listen: ListenAddress, context: ssl.SSLContext) -> int:
        app = web.Application()
        app.router.add_get(PATH, self._accept)
        self._runner = web.AppRunner(app, access_log=None, shutdown_timeout=CLOSE_SECONDS_MAX)
        await self._runner.setup()
        requests = present(self._runner.server, "the aiohttp runner has no server after setup")
        try:
            self._server = await begin_to_listen(
                requests, listen.host, listen.port, context, HANDSHAKE_SECONDS_MAX
            )
        except OSError as error:
            raise OperationalError(
                f"cannot listen for peers on {listen.host}:{listen.port}: {error.strerror}"
            ) from error
        port: int = self._server.sockets[0].getsockname()[1]
        return port

    async def _accept(self, request: web.Request) -> web.StreamResponse:
        transport = request.transport
        shown = presented_key(transport.get_extra_info("ssl_object")) if transport else None
        node = self._by_key.get(shown) if shown is not None else None
        if node is not None and not self._admits(node, self._peers[node].tls_key_hash):
            self.counters.refused += 1
            self._tell(node, "peer refused", "its key is no longer in the validator set")
            raise web.HTTPGone(text="this key is no longer in the validator set")
        if node is None or dials(self._hello.node, node):
            self.counters.refused += 1
            raise web.HTTPForbidden(text="this key is not allowed to connect to this node")
        if self._budgets[node].is_banned(self._clock()):
            raise web.HTTPTooManyRequests(text="too many invalid messages; try again later")
        socket = web.WebSocketResponse(
            timeout=CLOSE_SECONDS_MAX,
            heartbeat=HEARTBEAT_SECONDS,
            max_msg_size=bounds.FRAME_BYTES_MAX + 1,
            compress=False,
        )
        await socket.prepare(request)
        await self._run(socket, node)
        return socket

    # Running a connection

    async def _run(self, socket: Socket, node: NodeId) -> bool:
        """Exchange hellos and run the connection until it ends. Return whether it was
        established.
        """
        try:
            await exchange_hellos(socket, self._hello, node)
        except (HelloRefused, ConnectionError, RuntimeError) as error:
            self.counters.refused += 1
            self._tell(node, "no agreement", str(error))
            await shut(socket, str(error))
            return False
        if self._sink is None:
            await shut(socket, "the node is stopping")
            return False
        link = Link(socket, node, self._sink, self._budgets[node], self._clock)
        self._replace(node, link)
        self._told.pop(node, None)
        self._was_up = True
        self.put_out_by.clear()
        _log.info("link up", peer=node)
        why = "cancelled"
        try:
            why = await link.live()
        finally:
            self.counters.dropped_for_room += link.outbox.dropped
            _log.info("link down", peer=node, why=why)
            if self._links.get(node) is link:
                del self._links[node]
                self._notify_peer_down(node)
        return True

    def _tell(self, node: NodeId, event: str, why: str) -> None:
        if self._told.get(node) != why:
            self._told[node] = why
            _log.warning(event, peer=node, why=why)

    def _replace(self, node: NodeId, link: Link) -> None:
        """Register a peer's new connection, and close any older connection to that peer as
        stale.
        """
        older = self._links.pop(node, None)
        if older is not None:
            older.end("replaced by a newer connection from the peer")
            self._notify_peer_down(node)
        self._links[node] = link
        if self._sink is not None and self._is_awaited(node):
            self._sink.on_peer_up(node)

    def _notify_peer_down(self, node: NodeId) -> None:
        if self._sink is not None and self._is_awaited(node):
            self._sink.on_peer_down(node)

    @staticmethod
    def _is_awaited(node: NodeId) -> bool:
        """Return whether a peer is a validator, whose connects and disconnects are reported to the
        node.

        The node's core receives no such events for observers.
        """
        return role_of(node) is Role.MEMBER


def pin_fault(peer: Peer) -> str | None:
    """Return an error message if a peer's certificate is unusable or has the wrong key, else
    None.
    """
    if peer.fault:
        return peer.fault
    try:
        shown = spki_hash(peer.certificate_pem.encode())
        trust(ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), (peer.certificate_pem,))
    except (ValueError, OperationalError) as error:
        return f"the certificate of peer {peer.node} ({peer.name}) cannot be read: {error}"
    if shown != peer.tls_key_hash:
        return (
            f"the certificate of peer {peer.node} ({peer.name}) has key {shown.hex()[:16]}, "
            f"but the pinned key is {peer.tls_key_hash.hex()[:16]}"
        )
    return None
