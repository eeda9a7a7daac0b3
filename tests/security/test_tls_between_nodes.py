"""Peer connections over real TLS on loopback: who may connect, what a connection survives, and what
closes it.
"""

import asyncio
import socket
import ssl
from collections.abc import AsyncIterator, Awaitable
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path
from random import Random

import pytest
import uvloop
from aiohttp import ClientError, ClientSession, TCPConnector, WSMsgType, web
from cryptography import x509
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, load_pem_private_key
from structlog.testing import capture_logs

from localnet.waiting import TIMEOUT_S, wait_until_async
from tallystick.common.errors import OperationalError
from tallystick.network.handshake import (
    PROTOCOL_VERSION,
    Hello,
    Refusal,
    decode_session_frame,
    encode_hello_frame,
)
from tallystick.network.peer_rate_limits import INVALID_MESSAGES_MAX
from tallystick.network.transport.peer_connections import ListenAddress, PeerConnections
from tallystick.network.transport.tls import (
    Identity,
    create_tls_identity,
    spki_hash,
)
from tallystick.network.wire import bounds
from tallystick.network.wire.frames import Channel, pack, pack_frames, unpack_frames
from tallystick.network.wire.ids import NodeId
from tallystick.network.wire.validator_survey import REPORT_BYTES_MAX
from tests.security.peer_cluster import PeerCluster, RecordingSink, WebSocket, _await_dial

OBSERVER = NodeId(1_000)


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[PeerCluster]:
    peer_cluster = PeerCluster(tmp_path)
    yield peer_cluster
    for links in peer_cluster.running:
        await links.stop()


def reconfigure(links: PeerConnections, peers, identity: Identity) -> None:
    links.reload_identity(identity)
    links.update_peers(peers)


async def _assert_refused(
    cluster: PeerCluster, session: ClientSession, dial: Awaitable[WebSocket]
) -> None:
    """Assert that the connection fails, or closes before any of our frames is delivered."""
    try:
        socket = await dial
        await socket.send_bytes(pack_frames([encode_hello_frame(cluster.hello(1))]))
        message = await socket.receive(timeout=TIMEOUT_S)
        assert message.type in (WSMsgType.CLOSE, WSMsgType.CLOSED, WSMsgType.ERROR)
    except (ClientError, OSError):
        pass
    finally:
        await session.close()


async def _receive_frames(socket: WebSocket) -> list[bytes]:
    """Return the frames of the next message, or an empty list if the connection has closed."""
    message = await socket.receive(timeout=TIMEOUT_S)
    return list(unpack_frames(message.data)) if message.type is WSMsgType.BINARY else []


async def _assert_closes(socket: WebSocket) -> None:
    while await _receive_frames(socket):
        pass
    assert socket.closed


async def test_two_nodes_connect_and_exchange_frames(cluster: PeerCluster) -> None:
    high, high_sink = await cluster.start(2, (1,))
    low, low_sink = await cluster.start(1, (2,))
    await wait_until_async(lambda: low_sink.up == [2])
    await wait_until_async(lambda: high_sink.up == [1])
    low.send(None, pack(Channel.CONSENSUS, b"vote"), promise=True)
    high.send(NodeId(1), pack(Channel.BODIES, b"bodies"), promise=False)
    await wait_until_async(lambda: high_sink.frames == [(1, pack(Channel.CONSENSUS, b"vote"))])
    await wait_until_async(lambda: low_sink.frames == [(2, pack(Channel.BODIES, b"bodies"))])
    assert (low.connected_peers, high.connected_peers) == ((2,), (1,))


def test_connections_are_accepted_and_refused_correctly_on_uvloop(tmp_path: Path) -> None:
    async def scenario() -> None:
        cluster = PeerCluster(tmp_path)
        _, high_sink = await cluster.start(2, (1,))
        low, low_sink = await cluster.start(1, (2,))
        await wait_until_async(lambda: low_sink.up == [2])
        low.send(None, pack(Channel.CONSENSUS, b"vote"), promise=True)
        await wait_until_async(lambda: high_sink.frames == [(1, pack(Channel.CONSENSUS, b"vote"))])
        cluster.ensure_identity(9)
        await _assert_refused(cluster, *await cluster.dial_raw(9, 2))
        for links in cluster.running:
            await links.stop()

    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(scenario())


async def test_restarted_peer_is_reported_down_then_up(cluster: PeerCluster) -> None:
    high, _ = await cluster.start(2, (1,))
    low, low_sink = await cluster.start(1, (2,))
    await wait_until_async(lambda: low_sink.up == [2])
    port = high.port
    await high.stop()
    await wait_until_async(lambda: low_sink.down == [2])
    low.send(NodeId(2), pack(Channel.CONSENSUS, b"lost"), promise=True)
    assert low.counters.dropped_while_down == 1

    restarted = PeerConnections(
        cluster.hello(2),
        cluster.ensure_identity(2),
        [cluster.peers[NodeId(1)]],
        ListenAddress("127.0.0.1", port),
        clock=cluster.clock,
        jitter=Random(2),
    )
    sink = RecordingSink()
    restarted.attach(sink)
    await restarted.start()
    cluster.running.append(restarted)
    await wait_until_async(lambda: low_sink.up == [2, 2])
    low.send(NodeId(2), pack(Channel.CONSENSUS, b"heard"), promise=True)
    await wait_until_async(lambda: sink.frames == [(1, pack(Channel.CONSENSUS, b"heard"))])


@pytest.mark.control("PCI 4.2.1", "nodes accept connections only from peers with pinned keys")
async def test_unpinned_key_is_refused(cluster: PeerCluster) -> None:
    _, sink = await cluster.start(2, (1,))
    cluster.ensure_identity(9)
    await _assert_refused(cluster, *await cluster.dial_raw(9, 2))
    assert sink.up == []
    await _assert_accepts_peer(cluster)


async def test_client_without_certificate_is_refused(cluster: PeerCluster) -> None:
    _, sink = await cluster.start(2, (1,))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.load_verify_locations(cadata=cluster.peers[NodeId(2)].certificate_pem)
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    session = ClientSession(connector=TCPConnector(ssl=context))
    dial = session.ws_connect(f"wss://127.0.0.1:{cluster.peers[NodeId(2)].port}/peer")
    await _assert_refused(cluster, session, _await_dial(dial))
    assert sink.up == []
    await _assert_accepts_peer(cluster)


@pytest.mark.control("PCI 4.2.1", "connections between nodes require TLS 1.3")
async def test_tls_1_2_is_refused(cluster: PeerCluster) -> None:
    await cluster.start(2, (1,))

    def force_tls_1_2(context: ssl.SSLContext) -> None:
        context.minimum_version = context.maximum_version = ssl.TLSVersion.TLSv1_2

    session, dial = await cluster.dial_raw(1, 2, force_tls_1_2)
    with pytest.raises((ClientError, OSError)):
        await dial
    await session.close()
    await _assert_accepts_peer(cluster)


async def test_listener_with_another_nodes_key_is_refused(cluster: PeerCluster) -> None:
    for node in (1, 2, 3):
        cluster.ensure_identity(node)
    impostor, impostor_sink = await cluster.start(3, (1,))
    cluster.set_port(
        2, impostor.port
    )  # node 1 dials node 2 but reaches node 3, whose key it also trusts
    cluster.peers[NodeId(3)] = replace(cluster.peers[NodeId(3)], host="")
    low, sink = await cluster.start(1, (2, 3))
    await wait_until_async(lambda: low.counters.refused > 0)
    assert (sink.up, impostor_sink.up) == ([], [])


async def test_node_with_higher_id_cannot_initiate_connection(cluster: PeerCluster) -> None:
    _, low_sink = await cluster.start(1, (2,))
    high, _ = await cluster.start(
        2, (1,)
    )  # it knows node 1's port, but node 1 does not know its port
    await _assert_refused(cluster, *await cluster.dial_raw(2, 1))
    assert (high.counters.dials, low_sink.up) == (0, [])


async def test_expired_certificate_with_pinned_key_is_accepted(cluster: PeerCluster) -> None:
    files = cluster.ensure_identity(1)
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
    cluster.pin(1)
    _, sink = await cluster.start(2, (1,))
    await cluster.start(1, (2,))
    await wait_until_async(lambda: sink.up == [1])


@pytest.mark.parametrize(
    ("change", "words"),
    [
        ({"genesis_hash": bytes(32)}, "your node is on chain 77 (genesis 0000000000000000)"),
        ({"version": PROTOCOL_VERSION + 1}, "protocol version mismatch"),
        ({"node": NodeId(3)}, "your TLS key is pinned for node 1"),
    ],
)
async def test_mismatched_hello_is_refused_with_reason(
    cluster: PeerCluster, change: dict[str, object], words: str
) -> None:
    _, sink = await cluster.start(2, (1,))
    hello = Hello(
        **{name: getattr(cluster.hello(1), name) for name in Hello.__struct_fields__} | change
    )
    session, dial = await cluster.dial_raw(1, 2)
    socket = await dial
    await socket.send_bytes(pack_frames([encode_hello_frame(hello)]))
    assert decode_session_frame((await _receive_frames(socket))[0]) == cluster.hello(2)
    refusal = decode_session_frame((await _receive_frames(socket))[0])
    assert isinstance(refusal, Refusal)
    assert words in refusal.sentence
    await _assert_closes(socket)
    await session.close()
    assert sink.up == []


async def _dial_and_handshake(
    cluster: PeerCluster, node: int, target: int
) -> tuple[ClientSession, WebSocket]:
    session, dial = await cluster.dial_raw(node, target)
    socket = await dial
    await socket.send_bytes(pack_frames([encode_hello_frame(cluster.hello(node))]))
    assert decode_session_frame((await _receive_frames(socket))[0]) == cluster.hello(target)
    return session, socket


async def _assert_accepts_peer(cluster: PeerCluster) -> None:
    """Check that node 2 still accepts node 1, which shows that the previous refusal was specific to
    that client.
    """
    session, _ = await _dial_and_handshake(cluster, 1, 2)
    await session.close()


async def test_frame_before_hello_closes_connection(cluster: PeerCluster) -> None:
    _, sink = await cluster.start(2, (1,))
    session, dial = await cluster.dial_raw(1, 2)
    socket = await dial
    await socket.send_bytes(pack_frames([pack(Channel.CONSENSUS, b"vote")]))
    await _receive_frames(socket)
    refusal = decode_session_frame((await _receive_frames(socket))[0])
    assert isinstance(refusal, Refusal)
    await _assert_closes(socket)
    await session.close()
    assert (sink.up, sink.frames) == ([], [])


@pytest.mark.parametrize(
    "garbage",
    [
        b"",
        b"\x00\x00\x00\x09cut off",
        pack_frames([b"\x09unknown channel"]),
        pack_frames([b"\x00\xc1"]),
        pack_frames([bytes([Channel.CONSENSUS]) + bytes(bounds.CONSENSUS_MESSAGE_BYTES_MAX + 1)]),
    ],
    ids=["empty", "cut", "channel", "session", "oversized"],
)
async def test_peer_is_banned_after_too_many_invalid_messages(
    cluster: PeerCluster, garbage: bytes
) -> None:
    links, sink = await cluster.start(2, (1,))
    session, socket = await _dial_and_handshake(cluster, 1, 2)
    for _ in range(INVALID_MESSAGES_MAX):
        await socket.send_bytes(garbage)
    valid_frame = pack(Channel.CONSENSUS, b"still heard")
    await socket.send_bytes(pack_frames([valid_frame]))
    await wait_until_async(lambda: sink.frames == [(1, valid_frame)])
    await socket.send_bytes(garbage)
    await _assert_closes(socket)
    await wait_until_async(lambda: sink.down == [1])
    assert links.invalid_messages_by_peer() == {"1": INVALID_MESSAGES_MAX + 1}
    await session.close()

    retry_session, dial = await cluster.dial_raw(1, 2)
    with pytest.raises(ClientError, match="429"):
        await dial
    await retry_session.close()


async def test_violation_reported_by_core_counts_as_invalid_message(cluster: PeerCluster) -> None:
    links, sink = await cluster.start(2, (1,))
    session, socket = await _dial_and_handshake(cluster, 1, 2)
    await wait_until_async(lambda: sink.up == [1])
    for _ in range(INVALID_MESSAGES_MAX):
        links.blame(NodeId(1))
    valid_frame = pack(Channel.CONSENSUS, b"still heard")
    await socket.send_bytes(pack_frames([valid_frame]))
    await wait_until_async(lambda: sink.frames == [(1, valid_frame)])
    links.blame(NodeId(1))
    await _assert_closes(socket)
    await wait_until_async(lambda: sink.down == [1])
    await session.close()


async def test_message_over_size_limit_closes_connection(
    cluster: PeerCluster,
) -> None:
    _, sink = await cluster.start(2, (1,))
    session, socket = await _dial_and_handshake(cluster, 1, 2)
    largest = pack(Channel.CATCH_UP, bytes(bounds.FRAME_BYTES_MAX - 5))
    message = pack_frames([largest])
    assert len(message) == bounds.FRAME_BYTES_MAX
    await socket.send_bytes(message)
    await wait_until_async(lambda: sink.frames == [(1, largest)])
    await socket.send_bytes(message + bytes(2))
    await _assert_closes(socket)
    await wait_until_async(lambda: sink.down == [1])
    assert len(sink.frames) == 1
    await session.close()


async def test_observer_dials_out_and_uses_only_catch_up_channel(cluster: PeerCluster) -> None:
    member, member_sink = await cluster.start(1, (OBSERVER,))
    observer, sink = await cluster.start(OBSERVER, (1,), listens=False)
    await wait_until_async(lambda: sink.up == [1])
    request = pack(Channel.CATCH_UP, b"blocks from 1?")
    observer.send(NodeId(1), request, promise=False)
    await wait_until_async(lambda: member_sink.frames == [(OBSERVER, request)])
    assert member.connected_peers == (OBSERVER,)
    assert member_sink.up == []  # observers are not reported to the sink
    member.send(None, pack(Channel.CONSENSUS, b"vote"), promise=True)
    member.send(OBSERVER, pack(Channel.CATCH_UP, b"here"), promise=False)
    await wait_until_async(lambda: sink.frames == [(1, pack(Channel.CATCH_UP, b"here"))])
    observer.send(NodeId(1), pack(Channel.BODIES, b"let me in"), promise=False)
    await wait_until_async(lambda: member.invalid_messages_by_peer() == {str(OBSERVER): 1})
    assert len(member_sink.frames) == 1


async def test_new_connection_replaces_old_from_same_peer(cluster: PeerCluster) -> None:
    links, sink = await cluster.start(2, (1,))
    first_session, first = await _dial_and_handshake(cluster, 1, 2)
    await wait_until_async(lambda: sink.up == [1])
    second_session, second = await _dial_and_handshake(cluster, 1, 2)
    await _assert_closes(first)
    await wait_until_async(lambda: (sink.up, sink.down) == ([1, 1], [1]))
    links.send(NodeId(1), pack(Channel.CONSENSUS, b"vote"), promise=True)
    assert await _receive_frames(second) == [pack(Channel.CONSENSUS, b"vote")]
    await first_session.close()
    await second_session.close()


async def test_stalled_peer_is_dropped_when_send_queue_fills(cluster: PeerCluster) -> None:
    links, sink = await cluster.start(2, (1,))
    session, _ = await _dial_and_handshake(cluster, 1, 2)
    await wait_until_async(lambda: sink.up == [1])
    vote = pack(Channel.CONSENSUS, bytes(bounds.CONSENSUS_MESSAGE_BYTES_MAX))
    for _ in range(200):
        links.send(NodeId(1), vote, promise=True)
    await wait_until_async(lambda: sink.down == [1])
    await session.close()


async def test_frames_sent_in_one_event_loop_iteration_are_batched(cluster: PeerCluster) -> None:
    links, sink = await cluster.start(2, (1,))
    session, socket = await _dial_and_handshake(cluster, 1, 2)
    await wait_until_async(lambda: sink.up == [1])
    frames = [pack(Channel.CONSENSUS, bytes([number])) for number in range(50)]
    for frame in frames:
        links.send(None, frame, promise=True)
    assert await _receive_frames(socket) == frames
    await session.close()


@pytest.mark.parametrize(
    ("spoilt", "why"),
    [
        ({"tls_key_hash": bytes(32)}, "the pinned key is 0000000000000000"),
        ({"certificate_pem": "not a certificate"}, "cannot be read"),
        ({"certificate_pem": ""}, "cannot be read"),
    ],
)
async def test_bad_peer_certificate_affects_only_that_link(
    cluster: PeerCluster, spoilt: dict[str, object], why: str
) -> None:
    for node in (1, 2, 3):
        cluster.ensure_identity(node)
    _, sink = await cluster.start(3, (1,))
    cluster.peers[NodeId(2)] = replace(cluster.peers[NodeId(2)], **spoilt)  # type: ignore[arg-type]
    links, _ = await cluster.start(1, (2, 3))
    await wait_until_async(lambda: sink.up == [1])
    assert list(links.peer_errors) == [2]
    assert why in links.peer_errors[NodeId(2)]


@pytest.mark.parametrize("node", [1, 3], ids=["it dials", "it is dialled"])
async def test_removed_validator_learns_of_removal(cluster: PeerCluster, node: int) -> None:
    for node_id in (1, 2, 3):
        cluster.ensure_identity(node_id)
    remaining, _ = await cluster.start(2, (1, 3))
    remaining.set_admission_rule(lambda peer, key: peer != node)
    removed, sink = await cluster.start(node, (2,))
    await wait_until_async(lambda: removed.removal_reported_by == {2})
    remaining.set_admission_rule(lambda peer, key: True)
    if node == 1:
        await wait_until_async(lambda: sink.up == [2])
        assert removed.removal_reported_by == set()


async def test_reconfigure_keeps_other_peers_connected(cluster: PeerCluster) -> None:
    for node in (1, 2, 3):
        cluster.ensure_identity(node)
    _, second_sink = await cluster.start(2, (1,))
    _, third_sink = await cluster.start(3, (1,))
    links, sink = await cluster.start(1, (2,))
    await wait_until_async(lambda: second_sink.up == [1])
    reconfigure(
        links, [cluster.peers[NodeId(2)], cluster.peers[NodeId(3)]], cluster.ensure_identity(1)
    )
    await wait_until_async(lambda: third_sink.up == [1])
    await wait_until_async(lambda: sink.up == [2, 3])
    assert (sink.down, second_sink.down) == ([], [])

    reconfigure(links, [cluster.peers[NodeId(3)]], cluster.ensure_identity(1))
    await wait_until_async(lambda: second_sink.down == [1])
    assert (links.connected_peers, third_sink.down) == ((3,), [])


async def test_moved_peer_is_dialled_at_new_address(cluster: PeerCluster) -> None:
    for node in (1, 2):
        cluster.ensure_identity(node)
    cluster.set_port(2, 1)  # nothing listens on this port
    links, sink = await cluster.start(1, (2,))
    await wait_until_async(lambda: links.counters.dials > 0)
    await cluster.start(2, (1,))
    reconfigure(links, [cluster.peers[NodeId(2)]], cluster.ensure_identity(1))
    await wait_until_async(lambda: sink.up == [2])


async def test_renewed_certificate_applies_without_restart(cluster: PeerCluster) -> None:
    files = cluster.ensure_identity(1)
    old, new = files.certificate.read_bytes(), _renew_certificate(files)
    listener, sink = await cluster.start(2, (1,))
    dialer, _ = await cluster.start(1, (2,))
    await wait_until_async(lambda: sink.up == [1])
    files.certificate.write_bytes(old + new)
    cluster.pin(1)
    reconfigure(listener, [cluster.peers[NodeId(1)]], cluster.ensure_identity(2))
    files.certificate.write_bytes(new)
    reconfigure(dialer, [cluster.peers[NodeId(2)]], files)
    assert sink.down == []
    reconfigure(dialer, [], files)
    await wait_until_async(lambda: sink.down == [1])
    reconfigure(dialer, [cluster.peers[NodeId(2)]], files)
    await wait_until_async(lambda: sink.up == [1, 1])


async def test_reconfigure_rejects_mismatched_key(cluster: PeerCluster) -> None:
    _, sink = await cluster.start(2, (1,))
    dialer, _ = await cluster.start(1, (2,))
    await wait_until_async(lambda: sink.up == [1])
    mismatched = Identity(cluster.ensure_identity(2).key, cluster.ensure_identity(1).certificate)
    with pytest.raises(OperationalError, match="cannot use"):
        reconfigure(dialer, [], mismatched)
    assert (dialer.connected_peers, sink.down) == ((2,), [])


@pytest.mark.skipif(not socket.has_dualstack_ipv6(), reason="this machine has no IPv6")
async def test_ipv6_wildcard_listens_on_both_families(cluster: PeerCluster) -> None:
    cluster.ensure_identity(1)
    links = PeerConnections(
        cluster.hello(2),
        cluster.ensure_identity(2),
        [cluster.peers[NodeId(1)]],
        ListenAddress("::", 0),
        clock=cluster.clock,
        jitter=Random(0),
    )
    cluster.running.append(links)
    links.attach(RecordingSink())
    await links.start()
    for host in ("127.0.0.1", "::1"):
        _, writer = await asyncio.open_connection(host, links.port)
        writer.close()


async def test_port_in_use_gives_clear_error(cluster: PeerCluster) -> None:
    links, _ = await cluster.start(2, (1,))
    other = PeerConnections(
        cluster.hello(2),
        cluster.ensure_identity(2),
        [],
        ListenAddress("127.0.0.1", links.port),
        clock=cluster.clock,
        jitter=Random(0),
    )
    cluster.running.append(other)
    with pytest.raises(OperationalError, match="cannot listen for peers"):
        await other.start()


def test_key_file_is_private_and_never_overwritten(tmp_path: Path) -> None:
    key, certificate = tmp_path / "tls.key", tmp_path / "tls.crt"
    key_hash = create_tls_identity("bank-a", key, certificate)
    assert key.stat().st_mode & 0o777 == 0o600
    assert spki_hash(certificate.read_bytes()) == key_hash
    original_key = key.read_bytes()
    with pytest.raises(OperationalError, match="refusing to overwrite"):
        create_tls_identity("bank-a", key, certificate)
    assert key.read_bytes() == original_key


def _renew_certificate(files: Identity) -> bytes:
    """Return a new certificate for the same key."""
    old = x509.load_pem_x509_certificate(files.certificate.read_bytes())
    key = load_pem_private_key(files.key.read_bytes(), None)
    builder = x509.CertificateBuilder().subject_name(old.subject).issuer_name(old.issuer)
    builder = builder.public_key(old.public_key()).serial_number(old.serial_number + 1)
    builder = builder.not_valid_before(old.not_valid_before_utc).not_valid_after(
        old.not_valid_after_utc
    )
    return builder.sign(key, SHA256()).public_bytes(Encoding.PEM)  # type: ignore[arg-type]


@pytest.mark.parametrize(
    ("certificate", "why"),
    [(True, "has this node's current certificate"), (False, "rejected this node's key")],
)
async def test_peer_refusal_reason_is_logged_once(
    cluster: PeerCluster, certificate: bool, why: str
) -> None:
    files = cluster.ensure_identity(1)
    listener, _ = await cluster.start(2, (1,))
    if certificate:
        files.certificate.write_bytes(_renew_certificate(files))
    else:
        listener.set_admission_rule(lambda node, key: False)
    with capture_logs() as logs:
        dialer, _ = await cluster.start(1, (2,))
        await wait_until_async(lambda: dialer.counters.dials > 3)
    reasons = [entry["why"] for entry in logs if entry["event"] == "not connected"]
    assert [why in reason for reason in reasons] == [True], reasons
    assert sum(entry["event"] == "peer refused" for entry in logs) == (not certificate)


@pytest.mark.parametrize("renews_first", [False, True])
async def test_old_and_new_certificates_work_during_renewal(
    cluster: PeerCluster, renews_first: bool
) -> None:
    """During renewal, the peers' file contains both the old and the new certificate."""
    files = cluster.ensure_identity(1)
    old, new = files.certificate.read_bytes(), _renew_certificate(files)
    files.certificate.write_bytes(old + new)
    cluster.pin(1)
    _, sink = await cluster.start(2, (1,))
    files.certificate.write_bytes(new if renews_first else old)
    await cluster.start(1, (2,))
    await wait_until_async(lambda: sink.up == [1])


async def test_report_is_exchanged_only_between_admitted_validators(cluster: PeerCluster) -> None:
    server, _ = await cluster.start(2, (0, 1, OBSERVER))
    server.set_admission_rule(lambda node, _: node != 1)
    validator, _ = await cluster.start(0, (2,))
    removed, _ = await cluster.start(1, (2,))
    observer, _ = await cluster.start(OBSERVER, (2,), listens=False)
    peer = cluster.peers[NodeId(2)]
    assert await validator.fetch_report(peer, peer.node) == b""

    async def build_report(subject: NodeId) -> bytes:
        return bytes(subject)

    server.build_report = build_report
    largest = NodeId(REPORT_BYTES_MAX)
    assert await validator.fetch_report(peer, largest) == bytes(REPORT_BYTES_MAX)
    assert await validator.fetch_report(peer, NodeId(largest + 1)) is None
    assert await validator.fetch_report(replace(peer, tls_key_hash=bytes(32)), peer.node) is None
    assert await removed.fetch_report(peer, peer.node) is None
    assert await observer.fetch_report(peer, peer.node) is None


@pytest.mark.parametrize(("old_id", "current_id"), [(0, 1), (1, 0)], ids=["dialler", "listener"])
async def test_peer_without_the_subprotocol_is_refused_with_the_remedy(
    cluster, monkeypatch, old_id, current_id
):
    def omit_protocols(original):
        return lambda *arguments, **options: original(*arguments, **options | {"protocols": ()})

    if old_id < current_id:
        monkeypatch.setattr(ClientSession, "ws_connect", omit_protocols(ClientSession.ws_connect))
    else:
        constructor = omit_protocols(web.WebSocketResponse.__init__)
        monkeypatch.setattr(web.WebSocketResponse, "__init__", constructor)
    with capture_logs() as logs:
        _, listener = await cluster.start(1, (0,))
        _, dialler = await cluster.start(0, (1,))
        refusal = await wait_until_async(
            lambda: next((log for log in logs if log.get("peer") == old_id), None)
        )
    assert refusal["log_level"] == "warning"
    assert refusal["why"].endswith(f"release 0.6.0 or later; upgrade node {old_id}")
    assert listener.up == dialler.up == []
