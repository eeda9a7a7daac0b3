"""Opens one long answer of the books: a stream of events, or a statement of any length."""

from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Any, Final

from tallystick.network.wire.errors import OperationalError
from tallystick.wallet.errors import Unreachable
from tallystick.wallet.transport.endpoints import HttpAnswer, Timeouts
from tallystick.wallet.transport.network_file import EndpointEntry
from tallystick.wallet.transport.responses import read_json
from tallystick.wallet.transport.tls import Credentials, authorization, pinned_context

if TYPE_CHECKING:
    import aiohttp

QUIET_S: Final = 40.0
"""The books say something every 15 s: after so long without a byte, the connection is gone."""
PROBLEM_BYTES_MAX: Final = 64 * 1024


@asynccontextmanager
async def opened(
    entry: EndpointEntry,
    path: str,
    credentials: Credentials,
    patience: Timeouts,
    headers: Mapping[str, str],
) -> "AsyncIterator[aiohttp.StreamReader]":
    """The body of a 200 answer, to be read piece by piece. What the books say against it is raised; `Unreachable` if they are silent, also
    in the middle."""
    import aiohttp

    try:
        bearer = authorization(await credentials.bearer())
    except OperationalError as error:
        raise Unreachable(str(error)) from None
    timeout = aiohttp.ClientTimeout(sock_connect=patience.connect_s, sock_read=QUIET_S)
    try:
        async with (
            aiohttp.ClientSession(trust_env=False, timeout=timeout) as session,
            session.get(
                entry.url.rstrip("/") + path,
                headers={**headers, **bearer},
                allow_redirects=False,
                ssl=pinned_context(entry.pins, credentials),
            ) as response,
        ):
            if response.status != 200:
                body = await response.content.read(PROBLEM_BYTES_MAX)
                answer = HttpAnswer(entry.name, response.status, response.content_type, body)
                read_json(answer, dict[str, Any])  # raises what the problem says
            yield response.content
    except (aiohttp.ClientError, TimeoutError, ConnectionError) as error:
        raise Unreachable(f"{entry.name}: {str(error) or type(error).__name__}") from None
