"""Inject node failures for a given time, and check that no accepted payment is lost.

Four banks send payments continuously. One node at a time is killed, stopped cleanly, or runs out of
disk space for its data and log. At least half of the time it is the leader. After the node
restarts, every payment that was reported as accepted must have settled. Full disks are simulated
with small file systems, which requires root.
"""

import argparse
import asyncio
import json
import os
import random
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path

from localnet.errors import ScriptError
from localnet.network import ChildProcess, LocalNetwork, tail_log
from localnet.payers import PaymentClients

PAUSE_S = 0.25
"""The pause between one bank's batches of ten payments. At this rate, each node writes about half a
gigabyte per hour.
"""
DISK_MB = 4_096
"""The size of a simulated disk when it is not full."""
HALT_SECONDS_MAX = 120.0
"""How long a node may take to halt after its disk fills up. It writes on every block."""
READY_SECONDS_MAX = 180.0


@dataclass(frozen=True, slots=True)
class SmallDisk:
    """An in-memory file system that holds one node's data and log."""

    mount: Path

    def resize(self, kilobytes: int) -> bool:
        """Resize the file system. Return False if more than `kilobytes` is in use."""
        command = ["mount", "-o", f"remount,size={kilobytes}k", str(self.mount)]
        return subprocess.run(command, capture_output=True, check=False).returncode == 0

    def fill(self) -> None:
        """Shrink the file system until it has no free space."""
        for _ in range(100):
            stats = os.statvfs(self.mount)
            used_kb = (stats.f_blocks - stats.f_bfree) * stats.f_frsize // 1024
            if self.resize(used_kb):
                return
        raise ScriptError(f"could not fill {self.mount}: its contents grow too quickly")


@contextmanager
def mount_small_disks(network: LocalNetwork) -> Iterator[dict[str, SmallDisk]]:
    """Mount a small disk for each validator of a network that has not been started. Yield no disks
    if mounting is not permitted.
    """
    disks: dict[str, SmallDisk] = {}
    try:
        for name in network.members if os.geteuid() == 0 else ():
            folder = network.node_folder(name)
            mount = folder / "disk"
            mount.mkdir()
            size = f"size={DISK_MB}m"
            command = ["mount", "-t", "tmpfs", "-o", size, "tallystick-accidents", str(mount)]
            if subprocess.run(command, capture_output=True, check=False).returncode != 0:
                mount.rmdir()
                break
            disks[name] = SmallDisk(mount)
            (folder / "data").symlink_to(shutil.move(folder / "data", mount))
            (folder / "node.log").symlink_to(mount / "node.log")
        yield disks
    finally:
        for disk in disks.values():
            subprocess.run(["umount", "-l", str(disk.mount)], check=True)


@dataclass(slots=True)
class Campaign:
    """A series of injected node failures, and its counters."""

    network: LocalNetwork
    disks: dict[str, SmallDisk]
    rng: random.Random
    failure_counts: Counter[str] = field(default_factory=Counter)
    confirmed_payments: int = 0
    """The number of accepted payments that were confirmed as settled."""

    async def run(self, minutes: float) -> None:
        """Inject failures for `minutes`, including at least one of each kind. Raise `ScriptError`
        if the network does not recover correctly.
        """
        kinds = ["kill -9", "stop", *(["full disk"] if self.disks else [])]
        workload = PaymentClients(self.network, pause_s=PAUSE_S)
        await workload.open()
        stop_event = asyncio.Event()
        payers = [
            asyncio.create_task(workload.submit_batches_until_stopped(bank, stop_event))
            for bank in workload.banks
        ]
        deadline = time.monotonic() + 60 * minutes
        try:
            while time.monotonic() < deadline or len(self.failure_counts) < len(kinds):
                missing = [kind for kind in kinds if kind not in self.failure_counts]
                await self._inject_failure(self.rng.choice(missing or kinds))
                self.confirmed_payments += await workload.confirm_accepted_settled()
        finally:
            stop_event.set()
            await asyncio.gather(*payers)
        self.confirmed_payments += await workload.confirm_accepted_settled()
        await asyncio.to_thread(self.network.wait_for_same_state, self.network.members)

    async def _inject_failure(self, kind: str) -> None:
        """Take one node down and restart it."""
        await asyncio.sleep(self.rng.uniform(0.5, 3.0))
        leader = await asyncio.to_thread(self.network.find_leader)
        victim = self.rng.choice([leader, self.rng.choice(self.network.members)])
        started_at = time.monotonic()
        match kind:
            case "kill -9":
                await asyncio.to_thread(self.network.kill, victim)
            case "stop":
                status = await asyncio.to_thread(
                    self.network.signal, victim, signal.SIGTERM, READY_SECONDS_MAX
                )
                if status != 0:
                    raise ScriptError(f"{victim} exited with status {status} after SIGTERM")
            case _:
                await asyncio.to_thread(self._inject_full_disk, victim)
        await asyncio.sleep(self.rng.uniform(0.0, 3.0))
        await asyncio.to_thread(self.network.start, victim)
        await asyncio.to_thread(self.network.wait_ready, victim, READY_SECONDS_MAX)
        self.failure_counts[kind] += 1
        print(
            f"{sum(self.failure_counts.values()):4} {kind:9} "
            f"{victim}{' (leader)' if victim == leader else ''}: recovered in "
            f"{time.monotonic() - started_at:.1f} s; {self.confirmed_payments} payments confirmed",
            flush=True,
        )

    def _inject_full_disk(self, victim: str) -> None:
        """Fill a node's disk, check that it halts and writes a diagnosis, and then free the space
        again.
        """
        disk = self.disks[victim]
        child = self.network.running.pop(victim)
        disk.fill()
        try:
            status = child.process.wait(HALT_SECONDS_MAX)
            if status != 70:
                raise ScriptError(
                    f"{victim} exited with unexpected status {status} when its disk was full:\n"
                    f"{read_log_tail(child)}"
                )
            newest = max((disk.mount / "data" / "diagnosis").glob("halt-*.json"), default=None)
            if newest is None or not json.loads(newest.read_bytes())["sentence"]:
                raise ScriptError(f"{victim} halted without a diagnosis")
        except subprocess.TimeoutExpired:
            child.process.kill()
            raise ScriptError(
                f"{victim} kept running with a full disk:\n{read_log_tail(child)}"
            ) from None
        finally:
            disk.resize(DISK_MB * 1024)


def read_log_tail(child: ChildProcess) -> str:
    with suppress(OSError):
        return tail_log(child.log)
    return "(its log cannot be read)"


def run_campaign(
    folder: Path, minutes: float, seed: int, engine: str = "pbft", base_port: int = 0
) -> Campaign:
    """Create a network in `folder`, inject failures for `minutes`, and return the campaign with its
    counters.
    """
    network = LocalNetwork.init(folder / "network", engine=engine, base_port=base_port)
    with mount_small_disks(network) as disks:
        campaign = Campaign(network, disks, random.Random(seed))
        try:
            network.start_all(observer=False, timeout_s=READY_SECONDS_MAX)
            asyncio.run(campaign.run(minutes))
        finally:
            network.stop()
    return campaign


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser("accidents", description=__doc__)
    parser.add_argument("--minutes", type=float, default=10.0)
    parser.add_argument("--engine", choices=("pbft", "raft"), default="pbft")
    parser.add_argument("--seed", type=int, default=random.randrange(10**6))
    parser.add_argument(
        "--base-port", type=int, default=0, help="first port of the network; 0 picks free ports"
    )
    options = parser.parse_args(arguments)
    print(f"seed {options.seed}", flush=True)
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # clean up nodes and mounts
    with tempfile.TemporaryDirectory(prefix="tallystick-accidents-") as folder:
        try:
            campaign = run_campaign(
                Path(folder), options.minutes, options.seed, options.engine, options.base_port
            )
        except ScriptError as error:
            print(f"error: {error}", file=sys.stderr)
            return 1
    if "full disk" not in campaign.failure_counts:
        print("skipped full disks: mounting them requires root")
    summary = ", ".join(
        f"{count} x {kind}" for kind, count in sorted(campaign.failure_counts.items())
    )
    print(f"{summary}: all {campaign.confirmed_payments} accepted payments settled")
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
