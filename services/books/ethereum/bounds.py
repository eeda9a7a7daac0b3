"""Limits specific to the web3 server, each with its unit and reason."""

from typing import Final

BODY_BYTES_MAX: Final = 1024 * 1024
"""Maximum size of a request, batch or WebSocket message. Fits a filter with thousands of
addresses.
"""

REQUESTS_PER_S_MAX: Final = 10_000
"""Rate limit per principal. It exceeds a server's capacity, as an explorer may be the only
client.
"""

SUBSCRIPTIONS_MAX: Final = 100
"""Maximum number of subscriptions per connection. A wallet needs only a few."""

LISTENERS_MAX: Final = 1_024
"""Maximum number of open WebSockets per server."""

STALLED_S: Final = 30.0
"""Time within which a subscriber must accept a message. It can resubscribe from its last block."""

ALIVE_S: Final = 20.0
"""Ping interval on an idle WebSocket. Load balancers close connections that are idle for a
minute.
"""
