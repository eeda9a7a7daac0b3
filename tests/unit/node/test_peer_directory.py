"""Which address descriptors a node adopts, and what they let it do."""

import asyncio
from types import SimpleNamespace

import pytest
from cryptography.hazmat.primitives.serialization import Encoding
from msgspec.structs import replace

from localnet.waiting import TIMEOUT_S, wait_until_async
from tallystick.deploy.site import refresh
from tallystick.network.transport import peer_connections, peer_listener, peer_messages
from tallystick.network.transport.address_descriptor import (
    DESCRIPTORS,
    AddressDescriptor,
    sign_descriptor,
)
from tallystick.network.transport.dialer import DialRace
from tallystick.network.transport.tls import (
    build_certificate,
    create_client_context,
    load_signing_key,
)
from tallystick.node import peer_directory
from tallystick.node.peer_directory import CLOCK_LEAD_MS_MAX, PeerDirectory, read_learned_peers
from tests.security.peer_cluster import GENESIS, PeerCluster

NOW_MS = 1_000_000
OLD, SPARE = 2, 502


class Members(dict):
    epoch = 0


class Site:
    """Node 1, which has validator 2 as its only configured peer."""

    async def start(self, folder, monkeypatch):
        self.cluster, self.members, self.retired = PeerCluster(folder), Members(), set()
        monkeypatch.setattr(peer_directory, "genesis_hash", lambda _: GENESIS)
        monkeypatch.setattr(peer_directory, "TICK_S", 0.01)
        monkeypatch.setattr(peer_directory, "was_removed", lambda _, __, key: key in self.retired)
        monkeypatch.setattr(
            peer_directory,
            "may_connect",
            lambda _, node, key: self.members.get(node, key) == key and key not in self.retired,
        )
        self.list_validator(OLD)
        self.cluster.set_port(OLD, 1)
        self.links, self.sink = await self.cluster.start(1, (OLD,))
        config = SimpleNamespace(id=1, data=folder, role="member")
        ledger = SimpleNamespace(genesis=None, members=self.members)
        peers = [self.cluster.peers[OLD]]
        self.create = lambda: PeerDirectory(config, peers, self.links, ledger, lambda: NOW_MS)
        self.directory = self.create()
        await self.directory.start()

    def list_validator(self, node):
        self.cluster.ensure_identity(node)
        self.members[node] = self.cluster.peers[node].tls_key_hash
        self.members.epoch += 1

    def sign(self, node, made_ms=1, port=9, signer=None, network=GENESIS):
        descriptor = AddressDescriptor(node, "bank", made_ms, b"", "127.0.0.1", port, 10)
        return sign_descriptor(descriptor, self.cluster.ensure_identity(signer or node), network)

    def offer(self, *descriptors):
        self.directory.receive(DESCRIPTORS.encode(descriptors))
        return DESCRIPTORS.decode(self.directory.encode_descriptors())


@pytest.fixture
async def site(tmp_path, monkeypatch):
    site = Site()
    await site.start(tmp_path, monkeypatch)
    yield site
    await site.directory.stop()
    for links in site.cluster.running:
        await links.stop()


async def test_only_an_authentic_newer_descriptor_is_adopted(site):
    current = site.sign(OLD, made_ms=5)
    assert site.offer(current) == (current,)
    for descriptor in (
        site.sign(OLD, made_ms=4),
        site.sign(OLD, made_ms=5, port=11),
        site.sign(OLD, made_ms=NOW_MS + CLOCK_LEAD_MS_MAX + 1),
        site.sign(OLD, made_ms=6, signer=7),
        site.sign(OLD, made_ms=6, network=bytes(32)),
        site.sign(SPARE),
        replace(current, made_ms=6),
        replace(current, made_ms=6, certificate=b"nonsense"),
    ):
        assert site.offer(descriptor) == (current,)
    site.directory.receive(b"nonsense")
    newer = site.sign(OLD, made_ms=6)
    assert site.offer(newer) == (newer,)


async def test_only_configured_addresses_are_dialled(site):
    site.list_validator(SPARE)
    site.offer(site.sign(OLD, port=9), site.sign(SPARE, port=9))
    assert (site.links.find_peer(OLD).port, site.links.find_peer(SPARE).host) == (1, "")
    site.offer(site.sign(SPARE, made_ms=2, port=1))
    assert site.links.find_peer(SPARE).port == 1


async def test_spare_connects_once_the_ledger_lists_it_and_retires_the_old_key(site):
    site.offer(site.sign(OLD))
    spare, sink = await site.cluster.start(SPARE, (1,))
    descriptor = site.sign(SPARE)
    spare.introduction = DESCRIPTORS.encode((descriptor,))
    spare.update_peers([site.cluster.peers[1]])
    await wait_until_async(lambda: spare.counters.dials > 1)
    assert site.links.find_peer(SPARE) is None

    site.retired.add(site.members.pop(OLD))
    site.list_validator(SPARE)
    await wait_until_async(lambda: sink.up == [1])
    assert site.offer(site.sign(OLD, made_ms=9)) == (descriptor,)
    await wait_until_async(
        lambda: descriptor in read_learned_peers(site.cluster.folder).descriptors
    )
    assert read_learned_peers(site.cluster.folder).retired_keys == site.retired
    assert DESCRIPTORS.decode(site.create().encode_descriptors()) == (descriptor,)


async def test_nodes_that_dial_each_other_at_once_keep_the_same_connection(site, monkeypatch):
    site.offer(site.sign(OLD))
    other, other_sink = await site.cluster.start(OLD, (1,))
    exchange_hellos, waiting, release = peer_connections.exchange_hellos, [], asyncio.Event()

    async def exchange_and_wait(*arguments):
        await exchange_hellos(*arguments)
        if len(waiting) < 2:
            waiting.append(arguments)
            await release.wait()

    monkeypatch.setattr(peer_connections, "exchange_hellos", exchange_and_wait)
    reverse_dial = asyncio.create_task(other._dial(site.cluster.peers[1], DialRace(1)))
    await wait_until_async(lambda: len(waiting) == 2)
    site.directory.set_configured_peers([site.cluster.peers[OLD]])
    await wait_until_async(lambda: site.sink.up and other_sink.up)
    connections = site.links._connections[OLD], other._connections[1]
    release.set()
    async with asyncio.timeout(TIMEOUT_S):
        assert not await reverse_dial
    assert not await other._dial(site.cluster.peers[1], DialRace(1))
    assert (site.links._connections[OLD], other._connections[1]) == connections


async def test_anonymous_client_learns_nothing_and_is_limited(site, monkeypatch):
    site.offer(site.sign(OLD))
    context = create_client_context(None, [site.cluster.peers[1].certificate_pem])
    address = "127.0.0.1", site.links.port
    assert await peer_messages.post_message(context, *address, "descriptors", b"\x90") == b""
    too_large = bytes(peer_messages.ANONYMOUS_BYTES_MAX + 1)
    assert await peer_messages.post_message(context, *address, "descriptors", too_large) is None
    monkeypatch.setattr(peer_listener, "ANONYMOUS_SECONDS_MAX", 2.0)
    reader, writer = await asyncio.open_connection(*address, ssl=context)
    async with asyncio.timeout(TIMEOUT_S):
        await asyncio.gather(reader.read(), return_exceptions=True)
    writer.close()


async def test_validator_cannot_flood_a_node_with_descriptors_or_certificates(site):
    for made_ms in (1, 2):
        await site.directory._serve_exchange(DESCRIPTORS.encode((site.sign(OLD, made_ms),)), None)
    assert [entry.made_ms for entry in site.offer()] == [1]
    identity = site.cluster.ensure_identity(OLD)
    for made_ms in range(2, peer_directory.CERTIFICATES_MAX + 2):
        certificate = build_certificate("bank", load_signing_key(identity), ["localhost"])
        identity.certificate.write_bytes(certificate.public_bytes(Encoding.PEM))
        (adopted,) = site.offer(site.sign(OLD, made_ms))
    assert adopted.made_ms == peer_directory.CERTIFICATES_MAX


async def test_refresh_ignores_a_future_descriptor_and_a_self_chosen_name(site, monkeypatch):
    monkeypatch.setattr(refresh, "genesis_hash", lambda _: GENESIS)
    member = SimpleNamespace(id=OLD, name="north", tls_key_hash=site.members[OLD])
    trust = SimpleNamespace(genesis=None, epoch=0, list_validators=lambda _: [member])
    selected = refresh._select_descriptors([site.sign(OLD, 5), site.sign(OLD, 2**62)], trust)
    assert (selected[OLD].made_ms, selected[OLD].name) == (5, "north")
