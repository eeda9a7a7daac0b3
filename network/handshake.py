"""The peer handshake rules: which node dials, the hello exchange, refusals and reconnect backoff.

TLS authenticates the peer's key (`tallystick.network.transport.tls`), and the hello confirms that
both nodes belong to the same network. This module performs no I/O; the caller supplies time and
randomness.
"""

from enum import IntEnum
from typing import Annotated, Literal

from msgspec import Meta, Struct

from tallystick.network.wire import bounds
from tallystick.network.wire.codec import Codec
from tallystick.network.wire.frames import Channel, pack, unpack
from tallystick.network.wire.ids import NodeId
from tallystick.network.wire.transactions import Bytes32, Chain

PROTOCOL_VERSION = 4
"""The version of the peer protocol. Nodes with different versions refuse to connect and say why."""

SUBPROTOCOL = "tallystick.peer.4.1"
"""The WebSocket subprotocol (RFC 6455, section 1.9) that adds complaints and probes to version 4.

Releases up to 0.5.0 send the same hello, so only its absence identifies them. They are refused.
"""

OBSERVER_ID_MIN = 1_000
"""The lowest observer id. Observers never vote."""

BACK_OFF_MS_MIN = 50
BACK_OFF_MS_MAX = 1_000
"""The maximum reconnect delay, so that a restarted leader's peers reconnect within a second."""

LINK_DELAY_SECONDS_MAX = 10.0
"""The longest steady delay, in each direction, at which nodes can connect."""

HELLO_SECONDS_MAX = 5.0 + 2 * LINK_DELAY_SECONDS_MAX
"""The timeout for the peer's hello after the WebSocket opens."""

HEARTBEAT_SECONDS = 4.0
"""The silence after which a peer is pinged. If it lasts half as long again, the connection closes.

A killed process is detected immediately, because its socket closes.
"""

KEEPALIVE_SECONDS = 2.0
"""The interval of unsolicited pongs. Unlike answers to pings, they need no round trip."""

REFUSAL_CHARACTERS_MAX = 512
"""The maximum length of a refusal message."""


class Role(IntEnum):
    MEMBER = 0
    OBSERVER = 1


def get_role(node: NodeId) -> Role:
    """Return whether a node is a validator or an observer, based on its id."""
    return Role.OBSERVER if node >= OBSERVER_ID_MIN else Role.MEMBER


class Hello(Struct, array_like=True, frozen=True, forbid_unknown_fields=True, tag=1):
    """The first frame that each side of a connection sends."""

    version: Annotated[int, Meta(ge=0, lt=2**16)]
    chain: Chain
    genesis_hash: Bytes32
    node: Annotated[NodeId, Meta(ge=0, lt=2**16)]
    role: Literal[0, 1]


class Refusal(Struct, array_like=True, frozen=True, forbid_unknown_fields=True, tag=2):
    """The last frame before a connection is closed, with the reason."""

    sentence: Annotated[str, Meta(max_length=REFUSAL_CHARACTERS_MAX)]


SESSION: Codec[Hello | Refusal] = Codec(Hello | Refusal, bytes_max=bounds.SESSION_MESSAGE_BYTES_MAX)


def encode_hello_frame(hello: Hello) -> bytes:
    return pack(Channel.SESSION, SESSION.encode(hello))


def encode_refusal_frame(message: str) -> bytes:
    return pack(Channel.SESSION, SESSION.encode(Refusal(message[:REFUSAL_CHARACTERS_MAX])))


def decode_session_frame(frame: bytes) -> Hello | Refusal | None:
    """Decode a peer's hello or refusal frame, or return None if the frame is for another channel.

    Raises `Refused` if the frame is malformed.
    """
    channel, payload = unpack(frame)
    return SESSION.decode(payload) if channel is Channel.SESSION else None


def should_dial(local_id: NodeId, peer_id: NodeId) -> bool:
    """Return whether this node, rather than the peer, opens the connection between the two.

    Between validators, the lower id dials. Observers dial validators and are never dialled.
    """
    if get_role(peer_id) is Role.OBSERVER:
        return False
    return get_role(local_id) is Role.OBSERVER or local_id < peer_id


def find_subprotocol_error(agreed: str | None, local_id: NodeId, peer_id: NodeId) -> str | None:
    """Return the refusal message for a peer that has not agreed to `SUBPROTOCOL`, or None.

    Both nodes log the message, so it names them by their ids.
    """
    if agreed == SUBPROTOCOL:
        return None
    return (
        f"node {peer_id} runs release 0.5.0 or earlier, but node {local_id} connects only to "
        f"release 0.6.0 or later; upgrade node {peer_id}"
    )


def find_hello_error(local: Hello, remote: Hello, authenticated_id: NodeId) -> str | None:
    """Validate a peer's hello, and return the refusal message for its operator or None if it is
    valid.

    `authenticated_id` is the id of the node whose pinned key the peer presented over TLS.
    """
    if remote.version != local.version:
        return (
            f"protocol version mismatch: this node uses version {local.version}, your node uses "
            f"{remote.version}"
        )
    if remote.genesis_hash != local.genesis_hash or remote.chain != local.chain:
        return (
            f"network mismatch: this node is on chain {local.chain} (genesis "
            f"{local.genesis_hash.hex()[:16]}), your node is on chain {remote.chain} (genesis "
            f"{remote.genesis_hash.hex()[:16]})"
        )
    if remote.node != authenticated_id:
        return (
            f"your TLS key is pinned for node {authenticated_id}, but your hello claims to be "
            f"node {remote.node}"
        )
    if remote.role != get_role(remote.node):
        return (
            f"role mismatch: the id of node {remote.node} requires the role "
            f"{get_role(remote.node).name.lower()}"
        )
    if remote.node == local.node:
        return f"both ends of the connection claim to be node {local.node}"
    return None


def compute_backoff_ms(attempt: int, jitter: float) -> int:
    """Return the exponential backoff before reconnect `attempt` (from 0), in milliseconds.

    `jitter` is a random number in [0, 1) that adds jitter.
    """
    ceiling = min(BACK_OFF_MS_MAX, BACK_OFF_MS_MIN << min(attempt, 10))
    return ceiling // 2 + int((ceiling - ceiling // 2) * jitter)


CHANNELS: dict[Role, frozenset[Channel]] = {
    Role.MEMBER: frozenset(
        {Channel.CONSENSUS, Channel.BODIES, Channel.CATCH_UP, Channel.CHECKPOINTS}
    ),
    Role.OBSERVER: frozenset({Channel.CATCH_UP}),
}
"""The channels that a peer of each role may use after the hello exchange."""
