"""Finds the running nodes and books services of test networks, and asks how far each has got."""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Iterator, Sequence
from functools import partial
from typing import Any, NamedTuple

from sqlalchemy import select

from localnet.errors import ScriptError
from localnet.network import LocalNetwork
from tallystick.common.clock import unix_ms
from tallystick.common.errors import OperationalError
from tallystick.deploy.local_network.network_runner import NetworkRunner
from tallystick.network.wire.genesis import genesis_hash
from tallystick.services.books.api.bounds import READY_LAG_MS
from tallystick.services.database.tables.permanent import GENERATIONS
from tests.status_connections import fetch_status

_BOOKS_HEIGHT = select(GENERATIONS.c.height).where(GENERATIONS.c.state == "current")


class Position(NamedTuple):
    """A replica's latest block."""

    genesis_hash: bytes
    height: int


class Replica(NamedTuple):
    """A node or a books service."""

    name: str
    fetch_position: Callable[[], Awaitable[Position | None]]
    """Returns None if the replica does not follow the ledger: it is down, halted or cut off."""


def iter_embedded_replicas(network: NetworkRunner) -> Iterator[Replica]:
    """Yield the replicas that run in this process."""
    network_hash = genesis_hash(network.file.genesis)

    async def fetch_position(
        read_height: Callable[[NetworkRunner, str], Coroutine[Any, Any, int | None]], name: str
    ) -> Position | None:
        future = asyncio.run_coroutine_threadsafe(read_height(network, name), network._loop)
        height = await asyncio.wrap_future(future)
        return None if height is None else Position(network_hash, height)

    for name in network.running:
        yield Replica(name, partial(fetch_position, _read_node_height, name))
    for owner in list(network._books):
        yield Replica(f"the books of {owner}", partial(fetch_position, _read_books_height, owner))


def iter_process_replicas(network: LocalNetwork) -> Iterator[Replica]:
    """Yield the replicas that run in other processes."""
    for name in network.list_replicas():
        fetch_position = partial(asyncio.to_thread, _request_position, network, name)
        yield Replica(f"{name} in {network.folder}", fetch_position)


async def _read_node_height(network: NetworkRunner, name: str) -> int | None:
    if (node := network._nodes.get(name)) is None:
        return None
    status = node.driver.status()
    is_following = _is_node_following(status.halted, status.peers_up, status.block_time_ms)
    return status.height if is_following else None


async def _read_books_height(network: NetworkRunner, owner: str) -> int | None:
    books = network._books.get(owner)
    if books is None or books.follower_task.done():
        return None
    try:
        return await books.database.read(lambda db: db.scalar(_BOOKS_HEIGHT)) or 0
    except OperationalError:  # the database is not initialized yet
        return 0


def _request_position(network: LocalNetwork, name: str) -> Position | None:
    try:
        status = fetch_status(network, name)
    except TimeoutError as error:
        raise ScriptError(f"{name} is silent; if that is intended, use `allow_lag`") from error
    except (OSError, ScriptError):  # it is starting or stopping
        return None
    if "node" in status:
        is_following = _is_node_following(
            status.get("halted"), status["peers_up"], status["block_time_ms"]
        )
    else:  # a books service that cannot continue raises an alert
        is_following = status["ready"] or not status["alarms"]
    if not is_following:
        return None
    return Position(bytes.fromhex(status["genesis_hash"]), status["height"])


def _is_node_following(halt: str | None, peers: Sequence[int], block_time_ms: int) -> bool:
    """A node with a recent block but no peers is the only validator, or is about to reconnect."""
    return not halt and (bool(peers) or unix_ms() - block_time_ms < READY_LAG_MS)
