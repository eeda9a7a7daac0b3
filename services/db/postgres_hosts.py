"""Selects and connects to one of several PostgreSQL servers: the primary for writes, or a standby
for reads.

URLs use psql's multi-host syntax:
`postgresql://user@host1:port1,host2:port2/name?target_session_attrs=read-write`. All hosts are
tried concurrently, so an unreachable host causes no delay. `database` handles pooling and queries.
"""

import asyncio
import re
import socket
import time
from collections.abc import Sequence
from operator import itemgetter
from typing import Any, Final
from urllib.parse import parse_qsl, urlencode

from tallystick.network.wire.errors import OperationalError, present
from tallystick.services.db.errors import POOLED
from tallystick.services.db.postgres_options import Options, options_of

PREFERRED_SERVER_WAIT_S: Final = 1.0
"""How long to wait for a preferred server after an acceptable one has responded."""
TARGET_SESSION_ATTRS: Final = "target_session_attrs"
PREFER_STANDBY: Final = "prefer-standby"

_PRIMARY, _FOLLOWS, _ALONE = "a primary", "a standby", "a standby disconnected from its primary"
_KINDS: Final[dict[str, tuple[str, ...]]] = {
    "any": (_PRIMARY, _FOLLOWS, _ALONE),
    "read-write": (_PRIMARY,),
    "primary": (_PRIMARY,),
    "read-only": (_FOLLOWS, _ALONE),
    "standby": (_FOLLOWS, _ALONE),
    PREFER_STANDBY: (_FOLLOWS, _PRIMARY, _ALONE),
}
"""Acceptable server roles for each `target_session_attrs` value, in order of preference. A
disconnected standby may be hours behind.
"""
_ASK: Final = "select pg_is_in_recovery(), exists (select from pg_stat_wal_receiver)"
_URL: Final = re.compile(r"([a-z]+://)([^/?]*@)?([^/?@]*)([^?]*)(\?.*)?", re.DOTALL)
_LATE: Final[set["asyncio.Task[tuple[int, Any]]"]] = set()
"""Connection attempts still in progress after another server was chosen."""


def split_by_host(url: str) -> list[str]:
    """Split a multi-host URL into one URL per host."""
    scheme, user, hosts, path, query = _parts(url)
    if "," in hosts:
        return [f"{scheme}{user}{host}{path}{query}" for host in hosts.split(",")]
    options = dict(parse_qsl(query[1:]))
    named, ports = (options.get(name, "").split(",") for name in ("host", "port"))
    if len(named) == 1 or len(ports) not in (1, len(named)):
        return [url]
    found = []
    for at, host in enumerate(named):
        own = options | {"host": host, "port": ports[at % len(ports)]}
        query = urlencode({name: value for name, value in own.items() if value})
        found.append(f"{scheme}{user}{hosts}{path}?{query}")
    return found


def _parts(url: str) -> tuple[str, ...]:
    """Split a URL losslessly into scheme, `user:password@`, hosts, path and `?query`. urllib cannot
    parse multi-host URLs.
    """
    return present(_URL.fullmatch(url), "database URL has no scheme").groups("")


async def connect(url: str, wanted: str, settings: dict[str, str]) -> Any:
    """Return an asyncpg connection to the best available server.

    `wanted` is the default `target_session_attrs` for a multi-host URL. Raises `ConnectionError` if
    no suitable server is available.
    """
    options = options_of(url)
    urls = split_by_host(options.url)
    named = dict(parse_qsl(_parts(options.url)[-1][1:])).get(TARGET_SESSION_ATTRS)
    if options.application:
        settings = settings | {"application_name": options.application}
    kinds = _KINDS.get(named or (wanted if len(urls) > 1 else "any"))
    if kinds is None:
        raise OperationalError(f"{TARGET_SESSION_ATTRS} is {named}, not one of {', '.join(_KINDS)}")
    trying = {asyncio.create_task(_connect(each, kinds, settings, options)) for each in urls}
    found: list[tuple[int, Any]] = []
    refused: list[BaseException] = []
    chosen, end_s = None, time.monotonic() + options.connect_s
    try:
        while trying and (left_s := end_s - time.monotonic()) > 0:
            done, trying = await asyncio.wait(
                trying, timeout=left_s, return_when=asyncio.FIRST_COMPLETED
            )
            refused += [error for task in done if (error := task.exception())]
            found += [task.result() for task in done if not task.exception()]
            if any(rank == 0 for rank, _ in found):
                break
            if found:
                end_s = min(end_s, time.monotonic() + PREFERRED_SERVER_WAIT_S)
        chosen = min(found, key=itemgetter(0))[1] if found else None
    finally:
        for _, connection in found:
            if connection is not chosen:
                connection.terminate()
        for task in trying:  # cancelling would make asyncpg log lost connections
            _LATE.add(task)
            task.add_done_callback(_give_up)
    if chosen is None:  # prefer errors that the operator can fix
        actionable = [error for error in refused if not isinstance(error, OSError)]
        raise next(iter(actionable or refused), TimeoutError("no database server responded"))
    return chosen


def _give_up(task: "asyncio.Task[tuple[int, Any]]") -> None:
    """Close the connection from an attempt that finished after another server was chosen."""
    _LATE.discard(task)
    if not task.cancelled() and task.exception() is None:
        task.result()[1].terminate()


async def _connect(
    url: str, kinds: Sequence[str], settings: dict[str, str], options: Options
) -> tuple[int, Any]:
    """Connect to one PostgreSQL server and check that its role, such as primary or standby, is
    acceptable. Return the role's preference rank and the connection.

    `kinds` lists the acceptable roles, best first. Any other role raises `ConnectionError`.
    """
    import asyncpg  # type: ignore[import-untyped]  # not needed for SQLite

    try:
        connection = await asyncpg.connect(
            url, timeout=options.connect_s, server_settings=settings, target_session_attrs="any"
        )
    except asyncpg.exceptions.CannotConnectNowError as starting:
        raise ConnectionError(str(starting)) from None
    except asyncpg.exceptions.ProtocolViolationError as refused:
        if "startup parameter" not in str(refused):
            raise
        raise OperationalError(POOLED) from None
    except asyncpg.exceptions.UndefinedObjectError as refused:
        raise OperationalError(
            f"the database server does not recognize an option in the connection URL: {refused}"
        ) from None
    _enable_keepalive(connection, options)
    if kinds == _KINDS["any"]:
        return 0, connection
    try:
        standby, follows = await connection.fetchrow(_ASK, timeout=options.connect_s)
        kind = _PRIMARY if not standby else _FOLLOWS if follows else _ALONE
        if kind not in kinds:
            raise ConnectionError(
                f"this PostgreSQL server is {kind}, which target_session_attrs does not allow"
            )
    except BaseException:
        connection.terminate()
        raise
    return kinds.index(kind), connection


def _enable_keepalive(connection: Any, options: Options) -> None:
    """Enable TCP keepalives and timeouts to detect a dead server. The operating system's default
    would take about 15 minutes.
    """
    transport = getattr(connection, "_transport", None)
    line = transport and transport.get_extra_info("socket")
    if line is None or line.family == socket.AF_UNIX:
        return
    watches = any(each != socket.TCP_USER_TIMEOUT for each in options.socket)
    line.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, int(watches))
    for option, value in options.socket.items():
        line.setsockopt(socket.IPPROTO_TCP, option, value)
