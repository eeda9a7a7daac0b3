"""Every bound of the web3 server that is not the books' own: name, unit, value, reason."""

from typing import Final

BODY_BYTES_MAX: Final = 1024 * 1024
"""One request or batch, and one message of a WebSocket: the longest filter has some thousand addresses."""

REQUESTS_PER_S_MAX: Final = 10_000
"""Of one principal: more than a server answers, since an explorer may be its only client."""

SUBSCRIPTIONS_MAX: Final = 100
"""Of one connection: a wallet has a handful."""

LISTENERS_MAX: Final = 1_024
"""Open WebSockets of one server."""

STALLED_S: Final = 30.0
"""Seconds in which a subscriber must take a message. He may go on from its block with a new subscription."""

ALIVE_S: Final = 20.0
"""Seconds between two pings of a quiet WebSocket: balancers cut one that is silent for a minute."""
