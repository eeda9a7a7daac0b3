"""Maintains one connection between each pair of nodes.

Between validators, the lower id dials and the higher id listens. Observers dial and are never
dialled. A validator that advertises an address also dials the peers that fail to dial it, because
they may not have approved that address yet.

If an authenticated peer connects twice, the newer connection wins. `PeerUp` and `PeerDown`
alternate for each peer, and `PeerUp` follows the hello exchange. Frames for a disconnected peer are
dropped and counted; the core repeats its requests after reconnection.

`tallystick.network.transport.dialer` opens connections, and
`tallystick.network.transport.connection` runs them.
"""

import asyncio
import ssl
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from functools import partial
from random import Random

import structlog
from aiohttp import (
    ClientConnectorError,
    ClientError,
    ClientSession,
    ClientTimeout,
    ClientWebSocketResponse,
    TCPConnector,
    WSServerHandshakeError,
    web,
)

from tallystick.common.background_tasks import start_background_task
from tallystick.common.errors import OperationalError, require_present
from tallystick.network.handshake import (
    HEARTBEAT_SECONDS,
    SUBPROTOCOL,
    Hello,
    Role,
    compute_backoff_ms,
    get_role,
    should_dial,
)
from tallystick.network.peer_rate_limits import PeerBudget
from tallystick.network.transport.connection import (
    CLOSE_SECONDS_MAX,
    HelloRefused,
    PeerConnection,
    PeerSink,
    Socket,
    close_socket,
    exchange_hellos,
    send_keepalives,
)
from tallystick.network.transport.dialer import PATH, DialRace, connect, explain_dial_error
from tallystick.network.transport.peer import Peer, find_pinned_certificate_error
from tallystick.network.transport.peer_listener import PeerListener
from tallystick.network.transport.peer_messages import (
    DESCRIPTORS_MESSAGE,
    MESSAGE_ROUTE,
    PROTOCOL_LOG,
    MessageHandler,
    post_in_session,
    post_message,
    serve_message,
)
from tallystick.network.transport.peer_reports import REPORT_ROUTE, receive_report, send_report
from tallystick.network.transport.tls import (
    Identity,
    create_client_context,
    create_server_context,
    get_peer_key_hash,
    trust_certificates,
)
from tallystick.network.wire import bounds
from tallystick.network.wire.ids import NodeId

ADMISSION_SECONDS = 1.0
"""How often connected peers are checked. A removed validator is disconnected within this time."""

PROBE_SECONDS = 3
"""How often a node that has never been connected probes its peers for the reason (`_probe`)."""

REVERSE_DIAL_SECONDS = 1.5
"""How long a peer gets to dial before this node dials it. This exceeds the peer's backoff."""

_log = structlog.get_logger("links")


@dataclass(frozen=True, slots=True)
class ListenAddress:
    """The address on which this node accepts peer connections."""

    host: str
    port: int
    """If 0, the operating system chooses one, which is available as `PeerConnections.port`."""


@dataclass(slots=True)
class ConnectionCounters:
    """Counts of dials, refused connections and dropped frames since startup."""

    dials: int = 0
    refused: int = 0
    dropped_while_down: int = 0
    dropped_for_room: int = 0


class PeerConnections:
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
        certificate does not match its pinned key is not connected (see `peer_errors`).
        """
        self._hello = hello
        self._listen = listen
        self._clock = clock
        self._jitter = jitter
        self._peers: dict[NodeId, Peer] = {}
        self._nodes_by_key_hash: dict[bytes, NodeId] = {}
        self._validator_peers: tuple[NodeId, ...] = ()
        self.peer_errors: dict[NodeId, str] = {}
        """The configuration error of each peer that cannot be connected."""
        self._dial_context = create_client_context(identity, ())
        self._listen_context = create_server_context(identity, ()) if listen is not None else None
        self._last_logged_errors: dict[NodeId, str] = {}
        """The last logged connection error of each peer, so that retries do not repeat it."""
        self.removal_reported_by: set[NodeId] = set()
        """The peers that reported that this node was removed from the validator set.

        The set is cleared as soon as any peer accepts a connection.
        """
        self._has_ever_connected = False
        self._budgets: dict[NodeId, PeerBudget] = {}
        self._connections: dict[NodeId, PeerConnection] = {}
        self._dialers: dict[NodeId, asyncio.Task[None]] = {}
        self._tasks: list[asyncio.Task[None]] = []
        self._set_peers(peers)
        self._sink: PeerSink | None = None
        self._session: ClientSession | None = None
        self._runner: web.AppRunner | None = None
        self._listener: PeerListener | None = None
        self.port = 0
        self.counters = ConnectionCounters()
        self._is_admitted: Callable[[NodeId, bytes], bool] = lambda node, tls_key_hash: True
        self.build_report: Callable[[NodeId], Awaitable[bytes]] | None = None
        """Returns a report on this node or a peer. None in maintenance, when reports are empty."""
        self.message_handlers: dict[str, MessageHandler] = {}
        self.introduction = b""
        """This node's encoded address descriptor, if it advertises an address."""

    # Lifecycle

    def attach(self, sink: PeerSink) -> None:
        """Set the receiver of frames and peer events. Call this once, before `start`."""
        self._sink = sink

    def set_admission_rule(self, rule: Callable[[NodeId, bytes], bool]) -> None:
        """Set the predicate that decides whether a (node id, TLS key hash) pair may be connected.

        It is evaluated for each new connection and then every second. By default, every configured
        peer is allowed.
        """
        self._is_admitted = rule

    async def start(self) -> None:
        """Start accepting and opening peer connections, without waiting for any to be established.

        Each new connection is reported with a `PeerUp` event.
        """
        if self._listen is not None and self._listen_context is not None:
            self.port = await self._start_listening(self._listen, self._listen_context)
        self._session = ClientSession(
            connector=TCPConnector(ssl=self._dial_context, limit=0, enable_cleanup_closed=False),
            timeout=ClientTimeout(total=None),
            auto_decompress=False,
        )
        self._update_dialers()
        self._tasks.append(start_background_task(self._disconnect_disallowed_peers(), "put-out"))
        self._tasks.append(start_background_task(self._probe_until_connected(), "probes"))

    def _set_peers(self, peers: Sequence[Peer]) -> None:
        """Replace the set of known peers.

        TLS still trusts the old certificates, but only the current peers' pinned keys are accepted.
        """
        self.peer_errors = {
            peer.node: reason
            for peer in peers
            if (reason := find_pinned_certificate_error(peer)) is not None
        }
        usable_peers = [peer for peer in peers if peer.node not in self.peer_errors]
        known_certificates = {peer.certificate_pem for peer in self._peers.values()}
        new_certificates = [
            peer.certificate_pem
            for peer in usable_peers
            if peer.certificate_pem not in known_certificates
        ]
        for context in (self._dial_context, self._listen_context):
            if context is not None:
                trust_certificates(context, new_certificates)
        self._peers = {peer.node: peer for peer in usable_peers}
        self._nodes_by_key_hash = {peer.tls_key_hash: peer.node for peer in usable_peers}
        self._validator_peers = tuple(
            peer.node for peer in usable_peers if get_role(peer.node) is Role.MEMBER
        )
        for node in self._peers:
            self._budgets.setdefault(node, PeerBudget(self._clock()))
        for node, reason in self.peer_errors.items():
            self._log_once(node, "not connected", reason)

    def reload_identity(self, identity: Identity) -> None:
        """Reload this node's certificate while running.

        If the key and certificate are unusable, raises `OperationalError` and changes nothing.
        """
        # test first: a failed load also discards the context's previous key
        create_client_context(identity, ())
        for context in (self._dial_context, self._listen_context):
            if context is not None:
                context.load_cert_chain(identity.certificate, identity.key, identity.password)

    def update_peers(self, peers: Sequence[Peer]) -> None:
        """Replace the peer list while running. Connections to unchanged peers stay open."""
        previous_peers = self._peers
        self._set_peers(peers)
        for node, connection in list(self._connections.items()):
            peer = self._peers.get(node)
            old_peer = previous_peers.get(node)
            if peer is None or old_peer is None or peer.tls_key_hash != old_peer.tls_key_hash:
                connection.close("the configuration has changed")
        if self._session is not None:
            self._update_dialers()

    def _update_dialers(self) -> None:
        """Start dial tasks for new peers and cancel those of removed peers."""
        dial_targets = {
            peer.node
            for peer in self._peers.values()
            if peer.host and (self.introduction or should_dial(self._hello.node, peer.node))
        }
        for node in self._dialers.keys() - dial_targets:
            self._dialers.pop(node).cancel()
        for node in sorted(dial_targets - self._dialers.keys()):
            self._dialers[node] = start_background_task(self._dial_forever(node), f"dial-{node}")

    async def _disconnect_disallowed_peers(self) -> None:
        while True:
            await asyncio.sleep(ADMISSION_SECONDS)
            for node, connection in list(self._connections.items()):
                peer = self._peers.get(node)
                if peer is None or not self._is_admitted(node, peer.tls_key_hash):
                    connection.close("no longer in the validator set")

    async def stop(self) -> None:
        """Close all connections and the listener. The sink receives no further events."""
        self._sink = None
        for connection in self._connections.values():
            connection.close("the node is stopping")
        tasks = [*self._dialers.values(), *self._tasks]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        if self._listener is not None:
            await self._listener.stop()
        if self._runner is not None:
            await self._runner.cleanup()
        if self._session is not None:
            await self._session.close()

    # Interface for the driver

    def send(self, to: NodeId | None, frame: bytes, *, promise: bool) -> None:
        """Queue a frame for one peer, or for all other validators if `to` is None."""
        for peer in (to,) if to is not None else self._validator_peers:
            connection = self._connections.get(peer)
            if connection is None:
                self.counters.dropped_while_down += 1
            else:
                connection.send(frame, promise)

    def blame(self, peer: NodeId) -> None:
        """Count a protocol violation against a peer that sent an invalid frame."""
        connection = self._connections.get(peer)
        if connection is not None:
            connection.record_invalid_message("the replica rejected the frame as invalid")
        elif peer in self._budgets:  # it disconnected while its transactions were being verified
            self._budgets[peer].record_invalid_message(self._clock())

    @property
    def connected_peers(self) -> tuple[NodeId, ...]:
        """The ids of the connected peers, including observers."""
        return tuple(sorted(self._connections))

    def invalid_messages_by_peer(self) -> dict[str, float]:
        """Return the number of invalid messages received from each peer since startup."""
        return {str(node): budget.invalid_total for node, budget in self._budgets.items()}

    def outbox_bytes_by_peer(self) -> dict[str, float]:
        """Return the number of bytes queued for each connected peer."""
        return {str(node): connection.outbox.size for node, connection in self._connections.items()}

    def find_peer(self, node: NodeId) -> Peer | None:
        """Return the configured peer with this id, if it is usable."""
        return self._peers.get(node)

    async def fetch_report(self, peer: Peer, subject: NodeId) -> bytes | None:
        """Return a peer's report on `subject`, or None if it cannot be dialled or sends none."""
        if self._session is None or not peer.host:
            return None
        return await receive_report(self._session, peer.host, peer.port, peer.tls_key_hash, subject)

    async def post(self, peer: Peer, name: str, message: bytes) -> bytes | None:
        """Send a message to a peer's handler `name`, and return its response, if any."""
        return await post_message(self._dial_context, peer.host, peer.port, name, message)

    async def query(self, peer: Peer, name: str, message: bytes) -> bytes | None:
        """Like `post`, for frequent messages, which share connections."""
        if self._session is None or self._session.closed:
            return None
        address = peer.host, peer.port
        return await post_in_session(self._session, self._dial_context, *address, name, message)

    # Dialling

    async def _dial_forever(self, node: NodeId) -> None:
        """Keep a peer connected, redialling its currently configured address with backoff."""
        attempt, race = 0, DialRace(node)
        try:
            while True:
                if not should_dial(self._hello.node, node):
                    await asyncio.sleep(REVERSE_DIAL_SECONDS)
                    attempt = 0
                is_banned = self._budgets[node].is_banned(self._clock())
                is_due = not (is_banned or race.winner or node in self._connections)
                if is_due and not await race.enter(self._dial(self._peers[node], race)):
                    self._log_once(node, "not connected", explain_dial_error(TimeoutError()))
                if await race.wait_for_winner():
                    attempt = 0
                await asyncio.sleep(compute_backoff_ms(attempt, self._jitter.random()) / 1_000)
                attempt += 1
        finally:
            await race.stop()

    async def _dial(self, peer: Peer, race: DialRace) -> bool:
        """Dial a peer and run the connection until it ends. Return whether it was established."""
        session = self._session
        if session is None:
            return False
        if not self._is_admitted(peer.node, peer.tls_key_hash):
            self._log_once(
                peer.node, "not connected", "the pinned key does not belong to a current validator"
            )
            return False
        self.counters.dials += 1
        try:
            socket = await self._connect(session, peer)
        except (ClientError, OSError, TimeoutError) as error:
            self._log_once(peer.node, "not connected", explain_dial_error(error))
            if self.introduction and not isinstance(error, ClientConnectorError | TimeoutError):
                context = create_client_context(None, (peer.certificate_pem,))
                address = peer.host, peer.port
                await post_message(context, *address, DESCRIPTORS_MESSAGE, self.introduction)
            return False
        key_hash = get_peer_key_hash(socket.get_extra_info("ssl_object"))
        race.claim()
        if key_hash != self._peers[peer.node].tls_key_hash:  # it can change during a slow dial
            self.counters.refused += 1
            self._log_once(
                peer.node,
                "not connected",
                f"a different node is listening at {peer.host}:{peer.port}",
            )
            await close_socket(socket, "your key does not match the node that was dialled")
            return False
        is_reverse = not should_dial(self._hello.node, peer.node)
        with send_keepalives(socket):
            return await self._run_connection(socket, peer.node, is_reverse)

    async def _connect(self, session: ClientSession, peer: Peer) -> ClientWebSocketResponse[bool]:
        """Open a WebSocket to a peer, and record it if the peer reports this node's removal."""
        try:
            return await connect(session, peer.host, peer.port, subprotocols=(SUBPROTOCOL,))
        except WSServerHandshakeError as error:
            if error.status == web.HTTPGone.status_code and not self._has_ever_connected:
                self.removal_reported_by.add(peer.node)
            raise

    async def _probe_until_connected(self) -> None:
        async with asyncio.TaskGroup() as probes:
            await asyncio.sleep(PROBE_SECONDS)
            while not self._has_ever_connected:
                for peer in self._peers.values():
                    if peer.host and peer.node not in self._dialers:
                        probes.create_task(self._probe(peer))
                await asyncio.sleep(PROBE_SECONDS)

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
        await close_socket(socket, "this was only a probe; your node must dial this one")

    # Listening

    async def _start_listening(self, listen: ListenAddress, context: ssl.SSLContext) -> int:
        """Start the TLS server for incoming peer connections, and return its port."""
        app = web.Application()
        app.router.add_get(PATH, self._accept)
        app.router.add_get(REPORT_ROUTE, self._serve_report)
        app.router.add_post(
            MESSAGE_ROUTE, partial(serve_message, self.message_handlers, self._identify)
        )
        self._runner = web.AppRunner(
            app,
            access_log=None,
            logger=PROTOCOL_LOG,
            auto_decompress=False,
            shutdown_timeout=CLOSE_SECONDS_MAX,
        )
        await self._runner.setup()
        server = require_present(self._runner.server, "the aiohttp runner has no server")
        self._listener = PeerListener(server, context)
        try:
            return await self._listener.start(listen.host, listen.port)
        except OSError as error:
            raise OperationalError(
                f"cannot listen for peers on {listen.host}:{listen.port}: {error.strerror}"
            ) from error

    def _identify(self, request: web.Request) -> NodeId | None:
        """Return the id of the configured peer whose TLS key made the request, if any."""
        transport = request.transport
        key_hash = get_peer_key_hash(transport.get_extra_info("ssl_object")) if transport else None
        return self._nodes_by_key_hash.get(key_hash) if key_hash is not None else None

    async def _serve_report(self, request: web.Request) -> web.StreamResponse:
        node = self._identify(request)
        if node is None or not self._is_validator(node):
            raise web.HTTPForbidden(text="only a validator may request a report")
        if not self._is_admitted(node, self._peers[node].tls_key_hash):
            raise web.HTTPGone(text="this key is no longer in the validator set")
        subject = NodeId(int(request.match_info["subject"]))
        report = await self.build_report(subject) if self.build_report else b""
        return await send_report(request, report)

    async def _accept(self, request: web.Request) -> web.StreamResponse:
        """Identify an incoming peer by its TLS key, and run its connection until it ends."""
        node = self._identify(request)
        if node is not None and not self._is_admitted(node, self._peers[node].tls_key_hash):
            self.counters.refused += 1
            self._log_once(node, "peer refused", "its key is no longer in the validator set")
            raise web.HTTPGone(text="this key is no longer in the validator set")
        is_reverse = node is not None and should_dial(self._hello.node, node)
        if node is None or (is_reverse and not self._peers[node].has_descriptor):
            self.counters.refused += 1
            raise web.HTTPForbidden(text="this key is not allowed to connect to this node")
        if is_reverse and node in self._connections:
            raise web.HTTPConflict(text="this node already has a connection to you")
        if self._budgets[node].is_banned(self._clock()):
            raise web.HTTPTooManyRequests(text="too many invalid messages or connections")
        socket = web.WebSocketResponse(
            timeout=CLOSE_SECONDS_MAX,
            protocols=(SUBPROTOCOL,),
            heartbeat=HEARTBEAT_SECONDS,
            max_msg_size=bounds.FRAME_BYTES_MAX + 1,
            autoping=False,
            compress=False,
        )
        await socket.prepare(request)
        with send_keepalives(socket):
            await self._run_connection(socket, node, is_reverse)
        return socket

    # Running a connection

    async def _run_connection(self, socket: Socket, node: NodeId, is_reverse: bool) -> bool:
        """Exchange hellos and run the connection until it ends. Return whether it was established.

        One that the higher id dialled (`is_reverse`) never replaces another. If both nodes dial at
        once, each could otherwise close the connection that the other has kept.
        """
        try:
            await exchange_hellos(socket, self._hello, node)
            if not self._budgets[node].admit_connection(self._clock()):
                raise HelloRefused("too many invalid messages or connections")
        except (HelloRefused, ConnectionError, RuntimeError) as error:
            self.counters.refused += 1
            self._log_once(node, "no agreement", str(error))
            await close_socket(socket, str(error))
            return False
        if self._sink is None:
            await close_socket(socket, "the node is stopping")
            return False
        if is_reverse and node in self._connections:
            await close_socket(socket, "the nodes are already connected")
            return False
        connection = PeerConnection(socket, node, self._sink, self._budgets[node], self._clock)
        self._replace_connection(node, connection)
        if self._listener is not None and (tcp_socket := socket.get_extra_info("socket")):
            self._listener.exempt(tcp_socket.fileno())
        self._last_logged_errors.pop(node, None)
        self._has_ever_connected = True
        self.removal_reported_by.clear()
        _log.info("link up", peer=node)
        reason = "cancelled"
        try:
            reason = await connection.run()
        finally:
            self.counters.dropped_for_room += connection.outbox.dropped
            _log.info("link down", peer=node, why=reason)
            if self._connections.get(node) is connection:
                del self._connections[node]
                self._notify_peer_down(node)
        return True

    def _log_once(self, node: NodeId, event: str, reason: str) -> None:
        if self._last_logged_errors.get(node) != reason:
            self._last_logged_errors[node] = reason
            _log.warning(event, peer=node, why=reason)

    def _replace_connection(self, node: NodeId, connection: PeerConnection) -> None:
        """Register a peer's new connection, and close any older one as stale."""
        previous = self._connections.pop(node, None)
        if previous is not None:
            previous.close("replaced by a newer connection from the peer")
            self._notify_peer_down(node)
        self._connections[node] = connection
        if self._sink is not None and self._is_validator(node):
            self._sink.on_peer_up(node)

    def _notify_peer_down(self, node: NodeId) -> None:
        if self._sink is not None and self._is_validator(node):
            self._sink.on_peer_down(node)

    @staticmethod
    def _is_validator(node: NodeId) -> bool:
        """Return whether a peer is a validator. The core gets no events for observers."""
        return get_role(node) is Role.MEMBER
