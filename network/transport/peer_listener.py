"""Accepts TLS connections on the peer port, and limits how long and how many stay open.

A handshake over a slow link looks the same as an idle client. Every connection therefore gets a
short time, and only a fixed number get more.
"""

import asyncio
import socket
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from ssl import SSLContext
from typing import Final

from tallystick.network.handshake import LINK_DELAY_SECONDS_MAX
from tallystick.network.transport.tls import get_peer_key_hash
from tallystick.network.transport.tls_acceptor import TlsAcceptor

HANDSHAKE_SECONDS_MAX: Final = 3.0
"""The time for the TLS handshake, after which a connection needs one of the slow slots."""

SLOW_HANDSHAKE_SECONDS_MAX: Final = HANDSHAKE_SECONDS_MAX + 3 * LINK_DELAY_SECONDS_MAX
"""The time with a slot: a round trip, and one more delay if a proxy connects ahead of the data."""

SLOW_SLOTS_MAX: Final = 256
"""The number of slow slots. If all are taken, the address with the most loses its newest."""

ANONYMOUS_SECONDS_MAX: Final = 6.0
"""The lifetime of a connection without a client certificate, not counting a slow handshake."""

CONNECTIONS_PER_KEY_MAX: Final = 64
"""One peer's connections besides the established one. Beyond this, the oldest is closed."""


class PeerListener(TlsAcceptor):
    """The listening sockets of the peer port, and the connections that they have accepted."""

    def __init__(self, protocol: Callable[[], asyncio.Protocol], context: SSLContext) -> None:
        super().__init__(protocol, context, self._authenticate)
        self._slow_slots: dict[socket.socket, str] = {}
        """The source address of each connection with a slot, oldest first."""
        self._authenticated: dict[bytes, list[socket.socket]] = {}

    def exempt(self, fileno: int) -> None:
        """Stop counting a peer's established connection, so that its queries cannot displace it."""
        for clients in self._authenticated.values():
            clients[:] = [client for client in clients if client.fileno() != fileno]

    async def _authenticate(self, client: socket.socket, address: str) -> None:
        """Complete the TLS handshake, and end the connection in time unless it proves a key."""
        loop = asyncio.get_running_loop()
        accepted_s = loop.time()
        timer = loop.call_later(HANDSHAKE_SECONDS_MAX, self._assign_slow_slot, client, address)
        try:
            transport = await self.complete_handshake(client, address, SLOW_HANDSHAKE_SECONDS_MAX)
            timer.cancel()
            if key_hash := get_peer_key_hash(transport.get_extra_info("ssl_object")):
                return self._register_peer(key_hash, client)
            del transport  # an ended connection must not keep its buffers meanwhile
            used_s = 0.0 if client in self._slow_slots else loop.time() - accepted_s
            await asyncio.sleep(ANONYMOUS_SECONDS_MAX - used_s)
        except (OSError, ValueError):
            pass  # anyone can fail a handshake, so it is not logged
        finally:
            timer.cancel()
            self._slow_slots.pop(client, None)
        return _disconnect(client)

    def _assign_slow_slot(self, client: socket.socket, address: str) -> None:
        slots = self._slow_slots
        slots[client] = address
        if len(slots) > SLOW_SLOTS_MAX:
            counts = Counter(slots.values())
            evicted = max(reversed(slots), key=lambda holder: counts[slots[holder]])
            del slots[evicted]
            _disconnect(evicted)

    def _register_peer(self, key_hash: bytes, client: socket.socket) -> None:
        others = [other for other in self._authenticated.get(key_hash, ()) if other.fileno() >= 0]
        if len(others) >= CONNECTIONS_PER_KEY_MAX:
            _disconnect(others.pop(0))
        self._authenticated[key_hash] = [*others, client]


def _disconnect(client: socket.socket) -> None:
    """End a connection in any state. Its transport then closes the file descriptor."""
    with suppress(OSError):
        client.shutdown(socket.SHUT_RDWR)
