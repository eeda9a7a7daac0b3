"""Makes a write to a test network return only when every running replica has its block.

A test can then write through one process and read from any other. `install_waits` wraps the few
functions that all writes pass through. Only pytest calls it, so benchmarks, demos and the users of
`tallystick.testing` do not wait. Tests of lag opt out with `allow_lag`, which is also a marker.
"""

import asyncio
import os
import re
import subprocess
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import wraps
from typing import Any

import pytest

from localnet.network import LocalNetwork
from localnet.payment_hub import PaymentHub
from localnet.waiting import wait_until_async
from tallystick.deploy.local_network.network_runner import NetworkRunner
from tallystick.network.wire.genesis import Genesis, genesis_hash
from tallystick.wallet._api.holds import HoldsMixin
from tallystick.wallet.submission.bulk import BulkSubmission
from tallystick.wallet.submission.retry import RetryingSubmission
from tests.replicas import Position, Replica, iter_embedded_replicas, iter_process_replicas
from tests.status_connections import close_connections

_TALLYSTICK_COMMAND = re.compile(r"""\btallystick['" ]""")

_networks: dict[int, NetworkRunner | LocalNetwork] = {}
"""The networks that have been started and not stopped, by identity."""
_lag_permits: list[None] = []
os.register_at_fork(after_in_child=_networks.clear)  # a child lacks the nodes' threads


@contextmanager
def allow_lag() -> Iterator[None]:
    """Let the writes of every thread return as they do in production."""
    _lag_permits.append(None)
    try:
        yield
    finally:
        _lag_permits.pop()


def track_network(network: NetworkRunner | LocalNetwork) -> None:
    """Include a network in the waits. One that starts its own replicas is included already."""
    _networks[id(network)] = network


def forget_network(network: NetworkRunner | LocalNetwork) -> None:
    _networks.pop(id(network), None)
    close_connections(network)


def wait_until_replicated() -> None:
    """Wait until each replica has every block that another of its network has now, even where lag
    is allowed. Call it after a write that bypasses the SDK and the commands, such as raw HTTP.
    """
    if replicas := _list_replicas():
        with ThreadPoolExecutor(1) as pool:  # the caller's thread may have a running loop
            pool.submit(asyncio.run, wait_for_replicas(replicas)).result()


async def wait_for_replicas(replicas: Sequence[Replica], target: Position | None = None) -> None:
    """Wait until the replicas of `target`'s network have reached it. By default, each network's
    target is the position of its most advanced replica.
    """
    positions = await asyncio.gather(*(replica.fetch_position() for replica in replicas))
    target_heights = dict([target] if target else sorted(filter(None, positions)))

    def is_behind(position: Position | None) -> bool:
        return bool(position) and position.height < target_heights.get(position.genesis_hash, 0)

    for replica, position in zip(replicas, positions, strict=True):
        if not is_behind(position):
            continue

        async def has_caught_up(replica: Replica = replica) -> bool:
            return not is_behind(await replica.fetch_position())

        await wait_until_async(
            has_caught_up,
            f"{replica.name} did not reach block {target_heights[position.genesis_hash]}; "
            "if that is intended, use `allow_lag`",
        )


def install_waits(patch: pytest.MonkeyPatch) -> None:
    """Track every network that starts, and wait after every write."""
    for owner, name, wrap in (
        (NetworkRunner, "_start", _call_first(track_network)),
        (NetworkRunner, "close", _call_first(forget_network)),
        (LocalNetwork, "launch", _call_first(track_network)),
        (LocalNetwork, "stop", _call_first(forget_network)),
        (RetryingSubmission, "run", _wait_after_wallet_call("_checker")),
        (BulkSubmission, "run", _wait_after_wallet_call("_checker")),
        (HoldsMixin, "_fetch_current_outcome", _wait_after_wallet_call("checker")),
        (NetworkRunner, "start_books", _wait_after_call),
        (PaymentHub, "wait_for_status", _wait_after_call),
        (subprocess, "run", _wait_after_command),
    ):
        function = getattr(owner, name)
        patch.setattr(owner, name, wraps(function)(wrap(function)))


def _list_replicas(genesis: Genesis | None = None) -> list[Replica]:
    """Return the replicas of all networks, except those known to have another `genesis`."""
    replicas: list[Replica] = []
    for network in list(_networks.values()):
        if isinstance(network, LocalNetwork):
            replicas += iter_process_replicas(network)
        elif genesis in (None, network.file.genesis):
            replicas += iter_embedded_replicas(network)
    return replicas


def _call_first(action: Callable[[Any], None]):
    def wrap(method):
        def call(network, *args, **options):
            action(network)
            return method(network, *args, **options)

        return call

    return wrap


def _wait_after_wallet_call(checker_attribute: str):
    """Wait for the highest block that the wallet has seen a proof of."""

    def wrap(method):
        async def call(owner, *args, **options):
            result = await method(owner, *args, **options)
            if _networks and not _lag_permits:
                checker = getattr(owner, checker_attribute)
                target = Position(genesis_hash(checker.genesis), checker.height)
                await wait_for_replicas(_list_replicas(checker.genesis), target)
            return result

        return call

    return wrap


def _wait_after_call(function):
    def call(*args, **options):
        result = function(*args, **options)
        if not _lag_permits:
            wait_until_replicated()
        return result

    return call


def _wait_after_command(run):
    """Wait after a `tallystick` command, or a shell script that contains one."""

    def call(args, *others, **options):
        function = _wait_after_call(run) if _TALLYSTICK_COMMAND.search(str(args)) else run
        return function(args, *others, **options)

    return call
