"""Injects data centre faults into real processes: pauses, partitions, latency and full disks.

No accepted payment is lost, and all nodes converge without intervention after the fault ends. These
tests show that signals, sockets and file systems produce the expected events. They assert no
recovery time; `tests/sim/test_recovery.py` limits that in virtual time.
"""

import asyncio
import os
import shutil
import signal
import subprocess
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

import pytest

from localnet.network import LocalNetwork
from localnet.payers import Town
from tests.e2e.relay import Relays

ENGINES = ["pbft", "raft"]
NEW_BLOCKS = 10
"""More blocks than can be in flight when a fault begins."""
HANG_S = 45
"""Ends a test whose network has stalled. It is not a bound on recovery."""


class Payers:
    """Context manager that keeps the banks paying in the background."""

    def __init__(self, town: Town, banks: list[str] | None = None) -> None:
        self._town, self._banks = town, banks or town.banks

    async def __aenter__(self) -> None:
        self._stop = asyncio.Event()
        works = [self._town.pay_on(bank, self._stop) for bank in self._banks]
        works += [self._town.settle_on(bank, self._stop) for bank in self._banks]
        self._tasks = [asyncio.create_task(work) for work in works]

    async def __aexit__(self, *_: object) -> None:
        self._stop.set()
        await asyncio.gather(*self._tasks)


async def assert_settles(town: Town, reachable: Sequence[str]) -> None:
    """Wait until a payment is final in a block that cannot have been proposed before this call."""
    goal = await asyncio.to_thread(highest, town.network, reachable) + NEW_BLOCKS
    until = time.monotonic() + HANG_S
    while not town.settled_at or town.settled_at[-1][1] < goal:
        assert time.monotonic() < until, "the network does not settle"
        await asyncio.sleep(0.05)


def highest(network: LocalNetwork, names: Sequence[str]) -> int:
    return max(network.status(name)["height"] for name in names)


def without(network: LocalNetwork, absent: str) -> list[str]:
    return [name for name in network.members if name != absent]


@pytest.fixture
def cabled(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[tuple[LocalNetwork, Relays]]:
    """A network of four validators whose links go through relays that the test controls."""
    network = LocalNetwork.init(tmp_path / "network", engine=request.param)
    with Relays(network) as relays:
        try:
            network.start_all()
            yield network, relays
        finally:
            relays.mend()
            network.stop()


@pytest.mark.campaign
@pytest.mark.timeout(180)
@pytest.mark.parametrize("engine", ENGINES)
async def test_a_leader_that_is_stopped_and_goes_on_later_does_no_harm(
    engine: str, tmp_path: Path
) -> None:
    network = LocalNetwork.init(tmp_path / "network", engine=engine)
    try:
        await asyncio.to_thread(network.start_all)
        town = Town(network)
        await town.open()
        async with Payers(town):
            for _ in range(3):
                await assert_settles(town, network.members)
                leader = await asyncio.to_thread(network.leader)
                stopped = network.running[leader].process
                stopped.send_signal(signal.SIGSTOP)
                try:
                    await assert_settles(town, without(network, leader))
                finally:
                    stopped.send_signal(signal.SIGCONT)
                await asyncio.to_thread(network.wait_ready, leader)
        await town.nothing_accepted_was_lost()
    finally:
        await asyncio.to_thread(network.stop)


@pytest.mark.campaign
@pytest.mark.timeout(180)
@pytest.mark.parametrize("cabled", ENGINES, indirect=True)
async def test_an_isolated_leader_is_replaced_and_joins_again(
    cabled: tuple[LocalNetwork, Relays],
) -> None:
    network, relays = cabled
    town = Town(network)
    await town.open()
    async with Payers(town):
        await assert_settles(town, network.members)
        leader = await asyncio.to_thread(network.leader)
        relays.isolate(leader)
        await assert_settles(town, network.members)
        relays.mend()
        await assert_settles(town, network.members)
    await town.nothing_accepted_was_lost()


@pytest.mark.campaign
@pytest.mark.timeout(180)
@pytest.mark.parametrize("cabled", ENGINES, indirect=True)
async def test_two_halves_settle_nothing_and_go_on_when_they_meet_again(
    cabled: tuple[LocalNetwork, Relays],
) -> None:
    network, relays = cabled
    town = Town(network)
    await town.open()
    async with Payers(town):
        await assert_settles(town, network.members)
        relays.part(network.members[:2])
        await asyncio.sleep(2.0)
        reached = await asyncio.to_thread(highest, network, network.members)
        await asyncio.sleep(3.0)
        assert await asyncio.to_thread(highest, network, network.members) == reached
        assert all(height <= reached for _, height in town.settled_at)
        relays.mend()
        await assert_settles(town, network.members)
    await town.nothing_accepted_was_lost()


@pytest.mark.campaign
@pytest.mark.timeout(180)
@pytest.mark.parametrize("cabled", ENGINES, indirect=True)
async def test_a_slow_network_settles(
    cabled: tuple[LocalNetwork, Relays],
) -> None:
    network, relays = cabled
    town = Town(network)
    await town.open()
    async with Payers(town):
        relays.delay_s = 0.03
        await assert_settles(town, network.members)
        relays.delay_s = 0.0
    await town.nothing_accepted_was_lost()


@pytest.fixture
def small_disk(tmp_path: Path) -> Iterator[Path]:
    """A 12 MB file system. Mounting it requires root."""
    mount = tmp_path / "small"
    mount.mkdir()
    if os.geteuid() != 0 or shutil.which("mount") is None:
        pytest.skip("a small file system can only be mounted by root")
    made = subprocess.run(
        ["mount", "-t", "tmpfs", "-o", "size=12m", "tallystick-test", str(mount)], check=False
    )
    if made.returncode != 0:
        pytest.skip("mounting a small file system is not allowed here")
    try:
        yield mount
    finally:
        subprocess.run(["umount", "-l", str(mount)], check=True)


@pytest.mark.campaign
@pytest.mark.timeout(240)
@pytest.mark.parametrize("engine", ENGINES)
async def test_a_node_whose_disk_is_full_halts_and_comes_back_with_a_larger_one(
    engine: str, tmp_path: Path, small_disk: Path
) -> None:
    network = LocalNetwork.init(tmp_path / "network", engine=engine)
    victim = network.members[-1]
    data = network.folder_of(victim) / "data"
    if data.exists():
        data.rmdir()
    data.symlink_to(small_disk)
    try:
        await asyncio.to_thread(network.start_all)
        town = Town(network)
        await town.open()
        others = [bank for bank in town.banks if bank != victim]
        process = network.running[victim].process
        async with Payers(town, others):
            until = time.monotonic() + 120
            while process.poll() is None and time.monotonic() < until:
                await asyncio.sleep(0.1)
            assert process.poll() == 70, "a full disk must halt its node"
            await assert_settles(town, without(network, victim))
            grow = ["mount", "-o", "remount,size=200m", str(small_disk)]
            await asyncio.to_thread(subprocess.run, grow, check=True)
            del network.running[victim]
            await asyncio.to_thread(network.start, victim)
            await asyncio.to_thread(network.wait_ready, victim)
        await town.nothing_accepted_was_lost()
    finally:
        await asyncio.to_thread(network.stop)
