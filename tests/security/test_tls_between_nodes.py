"""Peer connections over real TLS on loopback: who may connect, what a connection survives, and what
closes it.
"""

import asyncio
import socket
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, timedelta
from pathlib import Path
from random import Random

import pytest
import uvloop
from aiohttp import ClientError, ClientSession, ClientWebSocketResponse, TCPConnector, WSMsgType
from cryptography import x509
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, load_pem_private_key
from structlog.testing import capture_logs

from tallystick.network.handshake import (
    PROTOCOL_VERSION,
    Hello,
    Refusal,
    hello_frame,
    role_of,
    session_message,
)
from tallystick.network.peer_rate_limits import GARBAGE_MAX
from tallystick.network.transport.peer_connections import Links, ListenAddress, Peer
from tallystick.network.transport.tls import Identity, dialing_context, make_identity, spki_hash
from tallystick.network.wire import bounds
from tallystick.network.wire.errors import OperationalError
from tallystick.network.wire.frames import Channel, pack, pack_many, unpack_many
from tallystick.network.wire.ids import NodeId
from tallystick.node.runtime.clock import WallClock

GENESIS = bytes(range(32))
CHAIN = 77
OBSERVER = NodeId(1_000)
Message = ClientWebSocketResponse[bool]


@dataclass
class Ears:
    """A sink that records events and lets a test wait for them."""

    up: list[NodeId] = field(default_factory=list)
    down: list[NodeId] = field(default_factory=list)
    frames: list[tuple[NodeId, bytes]] = field(default_factory=list)
    changed: asyncio.Event = field(default_factory=asyncio.Event)

    def on_peer_up(self, peer: NodeId) -> None:
        self.up.append(peer)
        self.changed.set()

    def on_peer_down(self, peer: NodeId) -> None:
        self.down.append(peer)
        self.changed.set()

    def on_frame(self, peer: NodeId, frame: bytes) -> None:
        self.frames.append((peer, frame))
        self.changed.set()

    async def until(self, fulfilled: Callable[[], bool]) -> None:
        async with asyncio.timeout(120):
            while not fulfilled():
                self.changed.clear()
                await self.changed.wait()


async def eventually(fulfilled: Callable[[], bool]) -> None:
    """Poll until the condition holds. For state changes that no sink reports."""
    async with asyncio.timeout(120):
        while not fulfilled():
            await asyncio.sleep(0.001)


class Stage:
    """The identities of several nodes in one directory, and the running nodes."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.peers: dict[NodeId, Peer] = {}
        self.running: list[Links] = []
        self.clock = WallClock()

    def identity(self, node: int) -> Identity:
        files = Identity(self.folder / f"{node}.key", self.folder / f"{node}.crt")
        if not files.key.exists():
            make_identity(f"node-{node}", files.key, files.certificate)
            self.pin(node)
        return files

    def pin(self, node: int) -> None:
        pem = (self.folder / f"{node}.crt").read_text()
        self.peers[NodeId(node)] = Peer(NodeId(node), f"node-{node}", spki_hash(pem.encode()), pem)

    def hello(self, node: int) -> Hello:
        return Hello(PROTOCOL_VERSION, CHAIN, GENESIS, NodeId(node), role_of(NodeId(node)).value)

    async def start(
        self, node: int, peers: tuple[int, ...], hello: Hello | None = None, listens: bool = True
    ) -> tuple[Links, Ears]:
        for each in (node, *peers):
            self.identity(each)
        links = Links(
            hello or self.hello(node),
            self.identity(node),
            [self.peers[NodeId(peer)] for peer in peers],
            ListenAddress("127.0.0.1", 0) if listens else None,
            clock=self.clock,
            jitter=Random(node),
        )
        ears = Ears()
        links.attach(ears)
        await links.start()
        self.running.append(links)
        if listens:
            self.at(node, links.port)
        return links, ears

    def at(self, node: int, port: int) -> None:
        """Set the port at which the other nodes reach this node from now on."""
        peer = self.peers[NodeId(node)]
        self.peers[NodeId(node)] = replace(peer, host="127.0.0.1", port=port)

    async def raw(
        self, node: int, target: int, change: Callable[[ssl.SSLContext], object] = lambda _: None
    ) -> tuple[ClientSession, Awaitable[Message]]:
        """Connect manually with `node`'s certificate, so that a test can send what `Links` never
        would.
        """
        context = dialing_context(self.identity(node), [self.peers[NodeId(target)].certificate_pem])
        change(context)
        session = ClientSession(connector=TCPConnector(ssl=context))
        port = self.peers[NodeId(target)].port
        dial = session.ws_connect(f"wss://127.0.0.1:{port}/peer", max_msg_size=2**26)
        return session, _dialled(dial)


async def _dialled(dial: object) -> Message:
    return await dial  # type: ignore[misc,no-any-return]


@pytest.fixture
async def stage(tmp_path: Path) -> AsyncIterator[Stage]:
    made = Stage(tmp_path)
    yield made
    for links in made.running:
        await links.stop()


async def _refused(stage: Stage, session: ClientSession, dial: Awaitable[Message]) -> None:
    """Assert that the connection fails, or closes before any of our frames is delivered."""
    try:
        socket = await dial
        await socket.send_bytes(pack_many([hello_frame(stage.hello(1))]))
        message = await socket.receive(timeout=120)
        assert message.type in (WSMsgType.CLOSE, WSMsgType.CLOSED, WSMsgType.ERROR)
    except (ClientError, OSError):
        pass
    finally:
        await session.close()


async def _said(socket: Message) -> list[bytes]:
    """Return the frames of the next message, or an empty list if the connection has closed."""
    message = await socket.receive(timeout=120)
    return list(unpack_many(message.data)) if message.type is WSMsgType.BINARY else []


async def _ended(socket: Message) -> None:
    while await _said(socket):
        pass
    assert socket.closed


async def test_two_nodes_find_each_other_and_talk_both_ways(stage: Stage) -> None:
    high, high_ears = await stage.start(2, (1,))
    low, low_ears = await stage.start(1, (2,))
    await low_ears.until(lambda: low_ears.up == [2])
    await high_ears.until(lambda: high_ears.up == [1])
    low.send(None, pack(Channel.CONSENSUS, b"vote"), promise=True)
    high.send(NodeId(1), pack(Channel.BODIES, b"bodies"), promise=False)
    await high_ears.until(lambda: high_ears.frames == [(1, pack(Channel.CONSENSUS, b"vote"))])
    await low_ears.until(lambda: low_ears.frames == [(2, pack(Channel.BODIES, b"bodies"))])
    assert (low.peers_up, high.peers_up) == ((2,), (1,))


def test_the_loop_of_production_talks_and_refuses_alike(tmp_path: Path) -> None:
    async def story() -> None:
        stage = Stage(tmp_path)
        _, high_ears = await stage.start(2, (1,))
        low, low_ears = await stage.start(1, (2,))
        await low_ears.until(lambda: low_ears.up == [2])
        low.send(None, pack(Channel.CONSENSUS, b"vote"), promise=True)
        await high_ears.until(lambda: high_ears.frames == [(1, pack(Channel.CONSENSUS, b"vote"))])
        stage.identity(9)
        await _refused(stage, *await stage.raw(9, 2))
        for links in stage.running:
            await links.stop()

    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(story())


async def test_a_peer_that_goes_and_comes_back_is_down_and_up_again(stage: Stage) -> None:
    high, _ = await stage.start(2, (1,))
    low, low_ears = await stage.start(1, (2,))
    await low_ears.until(lambda: low_ears.up == [2])
    port = high.port
    await high.stop()
    await low_ears.until(lambda: low_ears.down == [2])
    low.send(NodeId(2), pack(Channel.CONSENSUS, b"lost"), promise=True)
    assert low.counters.dropped_while_down == 1

    again = Links(
        stage.hello(2),
        stage.identity(2),
        [stage.peers[NodeId(1)]],
        ListenAddress("127.0.0.1", port),
        clock=stage.clock,
        jitter=Random(2),
    )
    ears = Ears()
    again.attach(ears)
    await again.start()
    stage.running.append(again)
    await low_ears.until(lambda: low_ears.up == [2, 2])
    low.send(NodeId(2), pack(Channel.CONSENSUS, b"heard"), promise=True)
    await ears.until(lambda: ears.frames == [(1, pack(Channel.CONSENSUS, b"heard"))])


@pytest.mark.control("PCI 4.2.1", "nodes accept connections only from peers with pinned keys")
async def test_a_key_that_nobody_pinned_may_not_dial(stage: Stage) -> None:
    _, ears = await stage.start(2, (1,))
    stage.identity(9)
    await _refused(stage, *await stage.raw(9, 2))
    assert ears.up == []
    await _open_to_its_peer(stage)


async def test_without_a_client_certificate_nothing_is_heard(stage: Stage) -> None:
    _, ears = await stage.start(2, (1,))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.load_verify_locations(cadata=stage.peers[NodeId(2)].certificate_pem)
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    session = ClientSession(connector=TCPConnector(ssl=context))
    dial = session.ws_connect(f"wss://127.0.0.1:{stage.peers[NodeId(2)].port}/peer")
    await _refused(stage, session, _dialled(dial))
    assert ears.up == []
    await _open_to_its_peer(stage)


@pytest.mark.control("PCI 4.2.1", "connections between nodes require TLS 1.3")
async def test_tls_1_2_is_not_spoken(stage: Stage) -> None:
    await stage.start(2, (1,))

    def older(context: ssl.SSLContext) -> None:
        context.minimum_version = context.maximum_version = ssl.TLSVersion.TLSv1_2

    session, dial = await stage.raw(1, 2, older)
    with pytest.raises((ClientError, OSError)):
        await dial
    await session.close()
    await _open_to_its_peer(stage)


async def test_whoever_answers_with_another_nodes_key_is_not_talked_to(stage: Stage) -> None:
    for node in (1, 2, 3):
        stage.identity(node)
    impostor, impostor_ears = await stage.start(3, (1,))
    stage.at(2, impostor.port)  # node 1 dials node 2 but reaches node 3, whose key it also trusts
    stage.peers[NodeId(3)] = replace(stage.peers[NodeId(3)], host="")
    low, ears = await stage.start(1, (2, 3))
    await eventually(lambda: low.counters.refused > 0)
    assert (ears.up, impostor_ears.up) == ([], [])


async def test_the_higher_member_does_not_dial_and_may_not(stage: Stage) -> None:
    _, low_ears = await stage.start(1, (2,))
    high, _ = await stage.start(
        2, (1,)
    )  # it knows node 1's port, but node 1 does not know its port
    await _refused(stage, *await stage.raw(2, 1))
    assert (high.counters.dials, low_ears.up) == (0, [])


async def test_an_expired_certificate_is_as_good_as_its_pinned_key(stage: Stage) -> None:
    files = stage.identity(1)
    old = x509.load_pem_x509_certificate(files.certificate.read_bytes())
    key = load_pem_private_key(files.key.read_bytes(), None)
    expired = (
        x509.CertificateBuilder()
        .subject_name(old.subject)
        .issuer_name(old.issuer)
        .public_key(old.public_key())
        .serial_number(old.serial_number)
        .not_valid_before(datetime.now(UTC) - timedelta(days=20))
        .not_valid_after(datetime.now(UTC) - timedelta(days=10))
        .sign(key, SHA256())  # type: ignore[arg-type]
    )
    files.certificate.write_bytes(expired.public_bytes(Encoding.PEM))
    stage.pin(1)
    _, ears = await stage.start(2, (1,))
    await stage.start(1, (2,))
    await ears.until(lambda: ears.up == [1])


@pytest.mark.parametrize(
    ("change", "words"),
    [
        ({"genesis_hash": bytes(32)}, "your node is on chain 77 (genesis 0000000000000000)"),
        ({"version": PROTOCOL_VERSION + 1}, "protocol version mismatch"),
        ({"node": NodeId(3)}, "your TLS key is pinned for node 1"),
    ],
)
async def test_a_node_of_another_network_or_version_is_told_why(
    stage: Stage, change: dict[str, object], words: str
) -> None:
    _, ears = await stage.start(2, (1,))
    hello = Hello(
        **{name: getattr(stage.hello(1), name) for name in Hello.__struct_fields__} | change
    )
    session, dial = await stage.raw(1, 2)
    socket = await dial
    await socket.send_bytes(pack_many([hello_frame(hello)]))
    assert session_message((await _said(socket))[0]) == stage.hello(2)
    refusal = session_message((await _said(socket))[0])
    assert isinstance(refusal, Refusal)
    assert words in refusal.sentence
    await _ended(socket)
    await session.close()
    assert ears.up == []


async def _greeted(stage: Stage, node: int, target: int) -> tuple[ClientSession, Message]:
    session, dial = await stage.raw(node, target)
    socket = await dial
    await socket.send_bytes(pack_many([hello_frame(stage.hello(node))]))
    assert session_message((await _said(socket))[0]) == stage.hello(target)
    return session, socket


async def _open_to_its_peer(stage: Stage) -> None:
    """Check that node 2 still accepts node 1, which shows that the previous refusal was specific to
    that client.
    """
    session, _ = await _greeted(stage, 1, 2)
    await session.close()


async def test_speaking_before_the_hello_ends_the_connection(stage: Stage) -> None:
    _, ears = await stage.start(2, (1,))
    session, dial = await stage.raw(1, 2)
    socket = await dial
    await socket.send_bytes(pack_many([pack(Channel.CONSENSUS, b"vote")]))
    await _said(socket)
    refusal = session_message((await _said(socket))[0])
    assert isinstance(refusal, Refusal)
    await _ended(socket)
    await session.close()
    assert (ears.up, ears.frames) == ([], [])


@pytest.mark.parametrize(
    "garbage",
    [
        b"",
        b"\x00\x00\x00\x09cut off",
        pack_many([b"\x09unknown channel"]),
        pack_many([b"\x00\xc1"]),
        pack_many([bytes([Channel.CONSENSUS]) + bytes(bounds.CONSENSUS_MESSAGE_BYTES_MAX + 1)]),
    ],
    ids=["empty", "cut", "channel", "session", "oversized"],
)
async def test_garbage_is_counted_forgiven_up_to_its_bound_and_then_the_peer_is_banished(
    stage: Stage, garbage: bytes
) -> None:
    links, ears = await stage.start(2, (1,))
    session, socket = await _greeted(stage, 1, 2)
    for _ in range(GARBAGE_MAX):
        await socket.send_bytes(garbage)
    good = pack(Channel.CONSENSUS, b"still heard")
    await socket.send_bytes(pack_many([good]))
    await ears.until(lambda: ears.frames == [(1, good)])
    await socket.send_bytes(garbage)
    await _ended(socket)
    await ears.until(lambda: ears.down == [1])
    assert links.garbage_by_peer() == {"1": GARBAGE_MAX + 1}
    await session.close()

    again, dial = await stage.raw(1, 2)
    with pytest.raises(ClientError, match="429"):
        await dial
    await again.close()


async def test_what_the_core_calls_garbage_counts_as_well(stage: Stage) -> None:
    links, ears = await stage.start(2, (1,))
    session, socket = await _greeted(stage, 1, 2)
    await ears.until(lambda: ears.up == [1])
    for _ in range(GARBAGE_MAX):
        links.blame(NodeId(1))
    good = pack(Channel.CONSENSUS, b"still heard")
    await socket.send_bytes(pack_many([good]))
    await ears.until(lambda: ears.frames == [(1, good)])
    links.blame(NodeId(1))
    await _ended(socket)
    await ears.until(lambda: ears.down == [1])
    await session.close()


async def test_a_message_at_the_bound_is_heard_and_a_larger_one_ends_the_connection(
    stage: Stage,
) -> None:
    _, ears = await stage.start(2, (1,))
    session, socket = await _greeted(stage, 1, 2)
    largest = pack(Channel.CATCH_UP, bytes(bounds.FRAME_BYTES_MAX - 5))
    message = pack_many([largest])
    assert len(message) == bounds.FRAME_BYTES_MAX
    await socket.send_bytes(message)
    await ears.until(lambda: ears.frames == [(1, largest)])
    await socket.send_bytes(message + bytes(2))
    await _ended(socket)
    await ears.until(lambda: ears.down == [1])
    assert len(ears.frames) == 1
    await session.close()


async def test_an_observer_dials_out_and_talks_on_the_catch_up_channel_alone(stage: Stage) -> None:
    member, member_ears = await stage.start(1, (OBSERVER,))
    observer, ears = await stage.start(OBSERVER, (1,), listens=False)
    await ears.until(lambda: ears.up == [1])
    question = pack(Channel.CATCH_UP, b"blocks from 1?")
    observer.send(NodeId(1), question, promise=False)
    await member_ears.until(lambda: member_ears.frames == [(OBSERVER, question)])
    assert member.peers_up == (OBSERVER,)
    assert member_ears.up == []  # observers are not reported to the sink
    member.send(None, pack(Channel.CONSENSUS, b"vote"), promise=True)
    member.send(OBSERVER, pack(Channel.CATCH_UP, b"here"), promise=False)
    await ears.until(lambda: ears.frames == [(1, pack(Channel.CATCH_UP, b"here"))])
    observer.send(NodeId(1), pack(Channel.BODIES, b"let me in"), promise=False)
    await eventually(lambda: member.garbage_by_peer() == {str(OBSERVER): 1})
    assert len(member_ears.frames) == 1


async def test_a_newer_connection_of_the_same_peer_replaces_the_older(stage: Stage) -> None:
    links, ears = await stage.start(2, (1,))
    first_session, first = await _greeted(stage, 1, 2)
    await ears.until(lambda: ears.up == [1])
    second_session, second = await _greeted(stage, 1, 2)
    await _ended(first)
    await ears.until(lambda: (ears.up, ears.down) == ([1, 1], [1]))
    links.send(NodeId(1), pack(Channel.CONSENSUS, b"vote"), promise=True)
    assert await _said(second) == [pack(Channel.CONSENSUS, b"vote")]
    await first_session.close()
    await second_session.close()


async def test_a_peer_that_never_reads_is_dropped_when_promises_no_longer_fit(stage: Stage) -> None:
    links, ears = await stage.start(2, (1,))
    session, _ = await _greeted(stage, 1, 2)
    await ears.until(lambda: ears.up == [1])
    vote = pack(Channel.CONSENSUS, bytes(bounds.CONSENSUS_MESSAGE_BYTES_MAX))
    for _ in range(200):
        links.send(NodeId(1), vote, promise=True)
    await ears.until(lambda: ears.down == [1])
    await session.close()


async def test_frames_of_one_turn_leave_as_one_message(stage: Stage) -> None:
    links, ears = await stage.start(2, (1,))
    session, socket = await _greeted(stage, 1, 2)
    await ears.until(lambda: ears.up == [1])
    frames = [pack(Channel.CONSENSUS, bytes([number])) for number in range(50)]
    for frame in frames:
        links.send(None, frame, promise=True)
    assert await _said(socket) == frames
    await session.close()


@pytest.mark.parametrize(
    ("spoilt", "why"),
    [
        ({"tls_key_hash": bytes(32)}, "the pinned key is 0000000000000000"),
        ({"certificate_pem": "not a certificate"}, "cannot be read"),
        ({"certificate_pem": ""}, "cannot be read"),
    ],
)
async def test_a_bad_certificate_of_a_peer_costs_that_link_and_no_other(
    stage: Stage, spoilt: dict[str, object], why: str
) -> None:
    for node in (1, 2, 3):
        stage.identity(node)
    _, ears = await stage.start(3, (1,))
    stage.peers[NodeId(2)] = replace(stage.peers[NodeId(2)], **spoilt)  # type: ignore[arg-type]
    links, _ = await stage.start(1, (2, 3))
    await ears.until(lambda: ears.up == [1])
    assert list(links.faults) == [2]
    assert why in links.faults[NodeId(2)]


@pytest.mark.parametrize("node", [1, 3], ids=["it dials", "it is dialled"])
async def test_a_node_that_is_no_member_any_more_is_told_so(stage: Stage, node: int) -> None:
    for each in (1, 2, 3):
        stage.identity(each)
    other, _ = await stage.start(2, (1, 3))
    other.admit_by(lambda peer, key: peer != node)
    late, ears = await stage.start(node, (2,))
    await eventually(lambda: late.put_out_by == {2})
    other.admit_by(lambda peer, key: True)
    if node == 1:
        await ears.until(lambda: ears.up == [2])
        assert late.put_out_by == set()


async def test_a_new_peer_is_taken_over_while_the_others_stay_connected(stage: Stage) -> None:
    for node in (1, 2, 3):
        stage.identity(node)
    _, second = await stage.start(2, (1,))
    _, third = await stage.start(3, (1,))
    links, ears = await stage.start(1, (2,))
    await second.until(lambda: second.up == [1])
    links.reconfigure([stage.peers[NodeId(2)], stage.peers[NodeId(3)]], stage.identity(1))
    await third.until(lambda: third.up == [1])
    await ears.until(lambda: ears.up == [2, 3])
    assert (ears.down, second.down) == ([], [])

    links.reconfigure([stage.peers[NodeId(3)]], stage.identity(1))
    await second.until(lambda: second.down == [1])
    assert (links.peers_up, third.down) == ((3,), [])


async def test_a_peer_that_has_moved_is_dialled_where_it_is_now(stage: Stage) -> None:
    for node in (1, 2):
        stage.identity(node)
    stage.at(2, 1)  # nothing listens on this port
    links, ears = await stage.start(1, (2,))
    await eventually(lambda: links.counters.dials > 0)
    await stage.start(2, (1,))
    links.reconfigure([stage.peers[NodeId(2)]], stage.identity(1))
    await ears.until(lambda: ears.up == [2])


async def test_a_renewed_certificate_is_shown_and_believed_without_a_restart(stage: Stage) -> None:
    files = stage.identity(1)
    old, new = files.certificate.read_bytes(), _renewed(files)
    listener, heard = await stage.start(2, (1,))
    dialer, _ = await stage.start(1, (2,))
    await heard.until(lambda: heard.up == [1])
    files.certificate.write_bytes(old + new)
    stage.pin(1)
    listener.reconfigure([stage.peers[NodeId(1)]], stage.identity(2))
    files.certificate.write_bytes(new)
    dialer.reconfigure([stage.peers[NodeId(2)]], files)
    assert heard.down == []
    dialer.reconfigure([], files)
    await heard.until(lambda: heard.down == [1])
    dialer.reconfigure([stage.peers[NodeId(2)]], files)
    await heard.until(lambda: heard.up == [1, 1])


async def test_a_key_that_cannot_be_used_is_not_taken_over(stage: Stage) -> None:
    _, heard = await stage.start(2, (1,))
    dialer, _ = await stage.start(1, (2,))
    await heard.until(lambda: heard.up == [1])
    wrong = Identity(stage.identity(2).key, stage.identity(1).certificate)
    with pytest.raises(OperationalError, match="cannot use"):
        dialer.reconfigure([], wrong)
    assert (dialer.peers_up, heard.down) == ((2,), [])


@pytest.mark.skipif(not socket.has_dualstack_ipv6(), reason="this machine has no IPv6")
async def test_two_colons_are_every_address_of_both_families(stage: Stage) -> None:
    stage.identity(1)
    links = Links(
        stage.hello(2),
        stage.identity(2),
        [stage.peers[NodeId(1)]],
        ListenAddress("::", 0),
        clock=stage.clock,
        jitter=Random(0),
    )
    stage.running.append(links)
    links.attach(Ears())
    await links.start()
    for host in ("127.0.0.1", "::1"):
        _, writer = await asyncio.open_connection(host, links.port)
        writer.close()


async def test_a_port_in_use_says_so(stage: Stage) -> None:
    links, _ = await stage.start(2, (1,))
    other = Links(
        stage.hello(2),
        stage.identity(2),
        [],
        ListenAddress("127.0.0.1", links.port),
        clock=stage.clock,
        jitter=Random(0),
    )
    stage.running.append(other)
    with pytest.raises(OperationalError, match="cannot listen for peers"):
        await other.start()


def test_a_key_is_private_and_never_overwritten(tmp_path: Path) -> None:
    key, certificate = tmp_path / "tls.key", tmp_path / "tls.crt"
    hash_ = make_identity("bank-a", key, certificate)
    assert key.stat().st_mode & 0o777 == 0o600
    assert spki_hash(certificate.read_bytes()) == hash_
    before = key.read_bytes()
    with pytest.raises(OperationalError, match="refusing to overwrite"):
        make_identity("bank-a", key, certificate)
    assert key.read_bytes() == before


def _renewed(files: Identity) -> bytes:
    """Return a new certificate for the same key."""
    old = x509.load_pem_x509_certificate(files.certificate.read_bytes())
    key = load_pem_private_key(files.key.read_bytes(), None)
    made = x509.CertificateBuilder().subject_name(old.subject).issuer_name(old.issuer)
    made = made.public_key(old.public_key()).serial_number(old.serial_number + 1)
    made = made.not_valid_before(old.not_valid_before_utc).not_valid_after(old.not_valid_after_utc)
    return made.sign(key, SHA256()).public_bytes(Encoding.PEM)  # type: ignore[arg-type]


@pytest.mark.parametrize(
    ("certificate", "why"),
    [(True, "has this node's current certificate"), (False, "rejected this node's key")],
)
async def test_why_a_peer_refuses_us_is_logged_once(
    stage: Stage, certificate: bool, why: str
) -> None:
    files = stage.identity(1)
    listener, _ = await stage.start(2, (1,))
    if certificate:
        files.certificate.write_bytes(_renewed(files))
    else:
        listener.admit_by(lambda node, key: False)
    with capture_logs() as logs:
        dialer, _ = await stage.start(1, (2,))
        await eventually(lambda: dialer.counters.dials > 3)
    told = [each["why"] for each in logs if each["event"] == "not connected"]
    assert [why in each for each in told] == [True], told
    assert sum(each["event"] == "peer refused" for each in logs) == (not certificate)


@pytest.mark.parametrize("renews_first", [False, True])
async def test_a_certificate_is_renewed_without_a_gap(stage: Stage, renews_first: bool) -> None:
    """During renewal, the peers' file contains both the old and the new certificate."""
    files = stage.identity(1)
    old, new = files.certificate.read_bytes(), _renewed(files)
    files.certificate.write_bytes(old + new)
    stage.pin(1)
    _, ears = await stage.start(2, (1,))
    files.certificate.write_bytes(new if renews_first else old)
    await stage.start(1, (2,))
    await ears.until(lambda: ears.up == [1])
