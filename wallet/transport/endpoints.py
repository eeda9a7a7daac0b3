"""Chooses which node to ask next, and asks it within bounds.

Decided here: the order of nodes and the bounds of every call. Healthy nodes are asked in the file's order. One that was silent or lied
is asked last for a while, longer each time; one much slower than the quickest comes behind the others and is tried again now and
then. A failed call says whether our bytes may have reached the node, since then the payment may settle.
Not here: when a payment goes to another node (`submission.retry`), HTTP itself (`transport.http`), what an answer means (`transport.responses`), whether it is true (`verification.response_checks`).
"""

import asyncio
import contextlib
import math
import time
from collections.abc import AsyncIterator, Callable, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from tallystick.network.wire import bounds
from tallystick.network.wire.errors import OperationalError
from tallystick.wallet.transport import request_ids
from tallystick.wallet.transport.network_file import Balancer, EndpointEntry
from tallystick.wallet.transport.tls import Credentials, authorization, pinned_context

if TYPE_CHECKING:
    import ssl

    import aiohttp

ANSWER_BYTES_MAX = bounds.FRAME_BYTES_MAX
"""One HTTP answer. A bulk answer holds a bundle for each block."""

CONNECTIONS_PER_NODE = 32
"""Open connections to one node. More calls wait for one of them, and go to the next node if that takes too long."""

WAYS_MAX = 4
"""Endpoints that one balancer counts as: a wallet asks the next of them when the node behind one is silent or refuses."""

CALLS_WITHOUT_CROWD = 4
"""Calls to one node at the same time. With n times as many, each may take n times as long."""

READ = "read"
"""A plain question. Nodes are compared by how long they take for the same kind of work."""
BULK = "bulk"
"""A chunk of many payments."""

ALIKE = {BULK: (4.0, 1.0)}
"""By kind of work: (factor, seconds). A node is slow if it takes more than factor times the quickest, and so many seconds more."""
ALIKE_USUALLY = (2.0, 0.2)

TRY_AGAIN_S = 60.0
"""A slow node is tried again after this long, by one call: it may have become quick."""


@dataclass(frozen=True, slots=True)
class Timeouts:
    """How long the wallet waits, in seconds. Tests make all of it tiny."""

    connect_s: float = 2.0
    """TCP and TLS to one node."""
    attempt_s: float = 5.0
    """How long one node may take for a payment before another is asked as well."""
    bulk_s: float = 15.0
    """How long one node may take for a chunk of many payments."""
    answer_s: float = 2.0
    """What a node may take beyond the time-out that it was given, and for any plain question."""
    pause_s: float = 0.1
    """Between two rounds over all nodes; doubles up to `pause_s_max`."""
    pause_s_max: float = 2.0
    rest_s: float = 0.5
    """A node that failed once is asked last for this long; doubles with each failure up to `rest_s_max`."""
    rest_s_max: float = 30.0
    unreachable_s: float = 15.0
    """If no node could be reached at all for this long, and nothing left this machine, give up."""
    after_deadline_s: float = 60.0
    """How long to look for proof, after its deadline, that a transaction can never settle."""
    first_s: float = 1.0
    """`attempt_s` of the first node that is asked. It doubles from node to node, and is longer if payments usually take longer."""


Patience = Timeouts
"""The earlier name of `Timeouts`, kept for compatibility."""

PATIENCE = Timeouts()
"""The defaults."""


NOT_ASKED = "was not asked"
"""How the sentence about a node begins that got no request, since there was no token to send with it."""


_FORGOTTEN: list[object] = []
"""Connections of a parent process, kept so that nothing tidies them up."""


class Silent(Exception):
    """No usable HTTP answer. `sent`: our bytes may have reached the node. `asked`: False if no connection was free."""

    def __init__(self, node: str, sentence: str, *, sent: bool, asked: bool = True) -> None:
        super().__init__(f"{node}: {sentence}")
        self.node = node
        self.sent = sent
        self.asked = asked


@dataclass(frozen=True, slots=True)
class HttpAnswer:
    """One complete HTTP answer of at most `ANSWER_BYTES_MAX`."""

    node: str
    status: int
    content_type: str
    body: bytes
    retry_after_s: float | None = None
    transactions_max: int | None = None
    """What one request may hold, if the node says so."""
    key: bytes = b""
    """SHA-256 of the TLS key of the node that answered: whose word this is, also behind a balancer."""


@dataclass(slots=True)
class Pace:
    """How long a node takes for one kind of work."""

    seconds: float | None = None
    """None: not known."""
    asked_s: float = 0.0
    """When it was last asked, by the monotonic clock."""


@dataclass(slots=True)
class Endpoint:
    """One node's API, its health and its pace."""

    entry: EndpointEntry
    failures: int = 0
    """In a row."""
    rests_until_s: float = 0.0
    last_failure: str = ""
    transactions_max: int | None = None
    """Transactions that one request may hold; None: no limit is known."""
    calls: int = 0
    """Under way, or waiting for a connection."""
    paces: dict[str, Pace] = field(default_factory=dict, repr=False)
    gate: asyncio.Semaphore | None = field(default=None, repr=False)
    context: "ssl.SSLContext | None" = field(default=None, repr=False)
    session: "aiohttp.ClientSession | None" = field(default=None, repr=False)
    keys: set[bytes] = field(default_factory=set, repr=False)
    """Of those that have answered; several behind a balancer."""

    @property
    def name(self) -> str:
        return self.entry.name

    def pace(self, work: str) -> Pace:
        """The node's pace for one kind of work."""
        return self.paces.setdefault(work, Pace())


class Endpoints:
    """The nodes of one network, with their health. For use in one event loop."""

    def __init__(
        self,
        entries: Sequence[EndpointEntry],
        credentials: Credentials,
        patience: Timeouts = PATIENCE,
        clock_s: Callable[[], float] = time.monotonic,
        watched: Sequence[EndpointEntry] = (),
        behind: Sequence[EndpointEntry] = (),
    ) -> None:
        """`watched`: observers, which are asked for their status only. `behind`: the nodes, if `entries` are balancers in front of them.
        A balancer counts as several endpoints, whose connections may lead to different nodes."""
        self.patience = patience
        self.credentials = credentials
        self._clock_s = clock_s
        self._all = [Endpoint(entry) for entry in entries for _ in range(_ways(entry))]
        self.closed = False
        self.watched = tuple(Endpoint(entry) for entry in watched)
        self._behind = tuple(Endpoint(entry) for entry in behind)

    def like(self, entries: Sequence[EndpointEntry]) -> "Endpoints":
        """Other servers, asked by the same person with the same patience."""
        return Endpoints(entries, self.credentials, self.patience, self._clock_s)

    @property
    def all(self) -> tuple[Endpoint, ...]:
        """In the order of the network file."""
        return tuple(self._all)

    @property
    def nodes(self) -> tuple[Endpoint, ...]:
        """Each node at its own address, to be asked about itself. The others stand in `all`."""
        return self._behind or self.all

    @property
    def balanced(self) -> bool:
        """Whether the nodes are reached through balancers."""
        return any(isinstance(each.entry, Balancer) for each in self._all)

    @contextlib.asynccontextmanager
    async def anew(self, endpoint: Endpoint) -> AsyncIterator[Endpoint]:
        """The endpoint itself; if it is a balancer, a new connection to it, which may lead to another node than the last one."""
        if not isinstance(endpoint.entry, Balancer):
            yield endpoint
            return
        way = Endpoint(endpoint.entry, context=self._context(endpoint))
        try:
            yield way
        finally:
            await _hang_up(way)

    def ordered(self, work: str = READ) -> list[Endpoint]:
        """All nodes, best first: healthy ones in the file's order, then slow ones, then those that failed, by when their rest ends."""
        now_s = self._clock_s()
        well = [endpoint for endpoint in self._all if endpoint.rests_until_s <= now_s]
        resting = [endpoint for endpoint in self._all if endpoint.rests_until_s > now_s]
        slow_s = self._slow_s(well, work)

        def rank(endpoint: Endpoint) -> float:
            pace = endpoint.pace(work)
            slow = (pace.seconds or 0.0) > slow_s and now_s - pace.asked_s < TRY_AGAIN_S
            return (pace.seconds or 0.0) if slow else 0.0

        return sorted(well, key=rank) + sorted(resting, key=lambda each: each.rests_until_s)

    def quick(self, work: str) -> list[Endpoint]:
        """The healthy nodes that are not slow, for spreading many calls. May be empty."""
        now_s = self._clock_s()
        well = [
            each for each in self.ordered(work) if each.rests_until_s <= now_s and not each.failures
        ]
        slow_s = self._slow_s(well, work)
        return [
            each
            for each in well
            if (each.pace(work).seconds or 0.0) <= slow_s
            or now_s - each.pace(work).asked_s >= TRY_AGAIN_S
        ]

    def chance_s(self, endpoint: Endpoint, work: str, asked: int) -> float:
        """How long this node may take for a payment before another is asked as well. `asked`: how many were asked before it."""
        usual_s, slow_s = self._quickest_s(self._all, work), self._slow_s(self._all, work)
        if (endpoint.pace(work).seconds or 0.0) > slow_s:
            return min(
                self.patience.attempt_s, slow_s
            )  # a slow node that is tried again delays only one payment
        # Many at once take longer, and asking further nodes about all of them would slow them more.
        crowd = max(1.0, endpoint.calls / CALLS_WITHOUT_CROWD)
        first_s = max(self.patience.first_s * crowd, 4 * (usual_s or 0.0))
        doubled: float = first_s * 2 ** min(asked, 16)
        return min(self.patience.attempt_s, doubled)

    def asked(self, endpoint: Endpoint, work: str) -> float:
        """Record that a node is being asked. Returns the time, for `took`."""
        endpoint.pace(work).asked_s = now_s = self._clock_s()
        return now_s

    def took(self, endpoint: Endpoint, work: str, since_s: float, *, done: bool = True) -> None:
        """Record how long a node took, or that it was not `done` by now. A shorter time replaces the old one; a longer one counts half, since
        any node may be slow once."""
        pace, seconds = endpoint.pace(work), self._clock_s() - since_s
        known = pace.seconds
        if known is None or (done and seconds < known):
            pace.seconds = seconds
        elif seconds > known:
            pace.seconds = (known + seconds) / 2

    def _slow_s(self, endpoints: Sequence[Endpoint], work: str) -> float:
        """The time in seconds above which a node is slow."""
        quickest_s = self._quickest_s(endpoints, work)
        times, more_s = ALIKE.get(work, ALIKE_USUALLY)
        return math.inf if quickest_s is None else times * quickest_s + more_s

    @staticmethod
    def _quickest_s(endpoints: Sequence[Endpoint], work: str) -> float | None:
        known = (endpoint.pace(work).seconds for endpoint in endpoints)
        return min((each for each in known if each is not None), default=None)

    def prefer(self, index: int) -> None:
        """Begin with another node of the file, so that the wallets of one program use different nodes first."""
        shift = index % len(self._all)
        self._all = self._all[shift:] + self._all[:shift]

    def well(self, endpoint: Endpoint) -> None:
        """Record a proper answer."""
        endpoint.failures = 0
        endpoint.rests_until_s = 0.0
        endpoint.last_failure = ""

    def failed(self, endpoint: Endpoint, why: str, rest_s: float | None = None) -> None:
        """Record that the node was silent, full or lied: it is asked last for a while."""
        endpoint.failures += 1
        endpoint.last_failure = why
        doubled = self.patience.rest_s * 2 ** min(endpoint.failures - 1, 16)
        rest = min(self.patience.rest_s_max, doubled if rest_s is None else rest_s)
        endpoint.rests_until_s = self._clock_s() + rest

    def silent(self, endpoint: Endpoint, silence: Silent) -> None:
        """Record that the node gave no answer. If no connection was free, it was not asked, and its health stays as it is."""
        if silence.asked:
            self.failed(endpoint, str(silence))

    @contextlib.asynccontextmanager
    async def connection(self, endpoint: Endpoint, timeout_s: float) -> AsyncIterator[None]:
        """Hold one of the node's connections for one call. `Silent` with `asked` False if none is free in time."""
        if endpoint.gate is None:
            endpoint.gate = asyncio.Semaphore(CONNECTIONS_PER_NODE)
        gate = endpoint.gate
        endpoint.calls += 1
        try:
            try:
                async with asyncio.timeout(timeout_s):
                    await gate.acquire()
            except TimeoutError:
                sentence = f"this wallet's {CONNECTIONS_PER_NODE} connections to it are all in use"
                raise Silent(endpoint.name, sentence, sent=False, asked=False) from None
            try:
                yield
            finally:
                gate.release()
        finally:
            endpoint.calls -= 1

    async def call(
        self,
        endpoint: Endpoint,
        method: str,
        path: str,
        *,
        body: bytes | None = None,
        content_type: str = "application/json",
        timeout_s: float | None = None,
    ) -> HttpAnswer:
        """Wait for a connection, send one request and return the answer. `Silent` if there is no HTTP answer within its bounds."""
        limit_s = self.patience.answer_s if timeout_s is None else timeout_s
        async with self.connection(endpoint, limit_s):
            return await self.exchange(
                endpoint, method, path, body=body, content_type=content_type, timeout_s=limit_s
            )

    async def exchange(
        self,
        endpoint: Endpoint,
        method: str,
        path: str,
        *,
        body: bytes | None,
        content_type: str = "application/json",
        timeout_s: float,
    ) -> HttpAnswer:
        """As `call`, within a `connection` that the caller holds."""
        headers = {"Content-Type": content_type} if body is not None else {}

        async def ask() -> tuple[str, HttpAnswer]:
            try:
                token = await self.credentials.bearer()
            except OperationalError as error:
                raise Silent(endpoint.name, f"{NOT_ASKED}, {error}", sent=False) from None
            sent = headers | request_ids.headers() | authorization(token)
            return token, await self._once(endpoint, method, path, body, sent, timeout_s)

        token, answer = await ask()
        if answer.status == 401 and self.credentials.refused(token):
            try:
                _, answer = await ask()
            except Silent as silent:
                if silent.sent:
                    raise  # else its refusal stands: it has seen our bytes, so something has left this machine
        return answer

    async def _once(
        self,
        endpoint: Endpoint,
        method: str,
        path: str,
        body: bytes | None,
        headers: dict[str, str],
        timeout_s: float,
    ) -> HttpAnswer:
        import aiohttp

        from tallystick.wallet.transport.http import (
            body_of,
            count_in,
            key_of,
            seconds_in,
            silence_of,
        )

        if self.closed:
            raise Silent(endpoint.name, "the wallet was closed", sent=False, asked=False)
        session = self._session(endpoint)
        timeout = aiohttp.ClientTimeout(total=timeout_s, sock_connect=self.patience.connect_s)
        url = endpoint.entry.url.rstrip("/") + path
        try:
            async with session.request(
                method,
                url,
                data=body,
                headers=headers,
                timeout=timeout,
                allow_redirects=False,
                ssl=self._context(endpoint),
            ) as response:
                key = key_of(response)
                endpoint.keys.add(key)
                content = await body_of(response, ANSWER_BYTES_MAX)
                if content is None:
                    long = f"its answer is larger than {ANSWER_BYTES_MAX} bytes"
                    raise Silent(endpoint.name, long, sent=True)
                return HttpAnswer(
                    endpoint.entry.name_of(key),
                    response.status,
                    response.content_type,
                    content,
                    seconds_in(response.headers.get("Retry-After")),
                    count_in(response.headers.get("Tallystick-Transactions-Max")),
                    key,
                )
        except (aiohttp.ClientConnectorError, aiohttp.ConnectionTimeoutError) as error:
            raise Silent(endpoint.name, silence_of(error), sent=False) from None
        except (aiohttp.ClientError, TimeoutError, ConnectionError, ValueError) as error:
            raise Silent(endpoint.name, silence_of(error), sent=body is not None) from None

    async def close(self) -> None:
        """Close every connection, and set `closed` for calls that are still under way."""
        self.closed = True
        for endpoint in (*self._all, *self.watched, *self._behind):
            await _hang_up(endpoint)
        await asyncio.sleep(0)  # gives TLS connections the time to close

    def forget_connections(self) -> None:
        """Let go of every connection without a word to the other side, since another process goes on with it."""
        for endpoint in (*self._all, *self.watched, *self._behind):
            if endpoint.session is not None:
                _FORGOTTEN.append(endpoint.session.connector)
                endpoint.session.detach()
            endpoint.session, endpoint.gate, endpoint.calls = None, None, 0

    def _context(self, endpoint: Endpoint) -> "ssl.SSLContext":
        if endpoint.context is None:
            endpoint.context = pinned_context(endpoint.entry.pins, self.credentials)
        return endpoint.context

    def _session(self, endpoint: Endpoint) -> "aiohttp.ClientSession":
        from tallystick.wallet.transport.http import open_session

        if endpoint.session is None:
            endpoint.session = open_session()
        return endpoint.session


def _ways(entry: EndpointEntry) -> int:
    return min(WAYS_MAX, len(entry.behind)) if isinstance(entry, Balancer) else 1


async def _hang_up(endpoint: Endpoint) -> None:
    session, endpoint.session, endpoint.gate = endpoint.session, None, None
    if session is not None:
        # Python before 3.11.3 raises this for a TLS connection that is closed already.
        with contextlib.suppress(AttributeError):
            await session.close()
