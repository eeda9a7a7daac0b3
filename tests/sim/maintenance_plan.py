"""Draws a seed's ledger maintenance: which nodes join from a snapshot, when, and with what chunk
sizes.

Maintenance uses a separate random stream and starts at `plan.UPKEEP_FROM`, so earlier seeds are
unaffected. This module only plans it; `maintenance_driver` carries it out.
"""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from random import Random
from unittest.mock import patch

from tallystick.network.wire import bounds
from tallystick.node.core.sync import block_outlines, snapshot_server
from tallystick.node.maintenance import peer_client
from tallystick.node.maintenance.join import snapshot_download
from tallystick.node.maintenance.prune import pruner

CRASH_AFTER_WRITES = (None, None, 0, 1, 2, 3, 5, 8, 13)
"""The number of durable changes that a maintenance command makes before the power fails. None means
no failure.
"""


@dataclass(frozen=True, slots=True)
class TransferTuning:
    """Tuning constants for snapshot transfer. Small values make rare paths common: many chunks, a
    small budget, few retained states and short timeouts.
    """

    state_chunk_bytes: int
    outlines_bytes: int
    read_bytes_per_ms: int
    states_max: int
    state_idle_ms: int
    peer_timeout_ms: int

    @contextmanager
    def patch_constants(self) -> Iterator[None]:
        """Apply these constants to all nodes for the duration of the context."""
        with ExitStack() as stack:
            for module, name, value in (
                (bounds, "STATE_CHUNK_BYTES", self.state_chunk_bytes),
                (block_outlines, "RANGE_READ_BYTES_MAX", self.outlines_bytes),
                (snapshot_server, "READ_BYTES_PER_MS", self.read_bytes_per_ms),
                (snapshot_server, "STATES_MAX", self.states_max),
                (snapshot_server, "IDLE_MS", self.state_idle_ms),
                (snapshot_download, "RETRY_WAIT_MS_MAX", 2_000),
                (pruner, "SEGMENT_BYTES", 5_000),
                (pruner, "STEP_ROWS", 5),
                (peer_client, "PEER_TIMEOUT_SECONDS", self.peer_timeout_ms / 1_000),
                (peer_client, "CONNECT_GRACE_SECONDS", self.peer_timeout_ms / 5_000),
            ):
                stack.enter_context(patch.object(module, name, value))
            yield


@dataclass(frozen=True, slots=True)
class MaintenancePlan:
    tuning: TransferTuning
    wipes_ms: tuple[int, ...]
    """The times at which the observer loses its disk and joins again."""
    ledger_losses_ms: tuple[int, ...]
    """The times at which a validator that has signed loses its ledger, and its operator tries to
    join again.
    """
    prunes_every_ms: int = 0
    """The average interval at which one validator or the observer prunes online, or 0 for never."""
    corruptions_ms: tuple[int, ...] = ()
    """The times at which rows on one disk are lost, swapped or changed. The disk is repaired before
    its node restarts.
    """
    joint_corruptions_ms: tuple[int, ...] = ()
    """The times at which several disks are corrupted at once, even during validator set changes.
    One intact copy of every block remains.
    """
    archive_restores_ms: tuple[int, ...] = ()
    """The times at which a pruning node is stopped and restores its pruned data from its
    archive.
    """
    prunes_late_ms: int = 0
    """The maximum delay between reading old rows and deleting them, or 0 for no delay."""


def draw_maintenance(rng: Random, chaos_ms: int) -> MaintenancePlan:
    chunk_bytes, bytes_per_ms = rng.choice(
        ((200, 64), (1_000, 64), (1_000, 256), (64 * 1024, 1_024))
    )
    tuning = TransferTuning(
        state_chunk_bytes=chunk_bytes,
        outlines_bytes=rng.choice((1, 5_000, 256 * 1024)),
        read_bytes_per_ms=bytes_per_ms,
        states_max=rng.choice((1, 2, 4)),
        state_idle_ms=rng.choice((1_500, 3_000)),
        peer_timeout_ms=rng.choice((150, 500)),
    )

    return MaintenancePlan(
        tuning,
        _draw_times(rng, rng.choice((1, 2, 3)), chaos_ms),
        _draw_times(rng, rng.choice((0, 0, 1)), chaos_ms),
        rng.choice((0, 200, 800)),
        _draw_times(rng, rng.choice((0, 1, 2)), chaos_ms),
    )


def add_repair_events(rng: Random, upkeep: MaintenancePlan, chaos_ms: int) -> MaintenancePlan:
    """Add the maintenance of later seeds: more disk corruption, and restores from an archive."""
    return replace(
        upkeep,
        joint_corruptions_ms=_draw_times(rng, rng.choice((0, 1, 2, 3)), chaos_ms),
        archive_restores_ms=_draw_times(rng, rng.choice((1, 2, 3)), chaos_ms)
        if upkeep.prunes_every_ms
        else (),
    )


def _draw_times(rng: Random, count: int, chaos_ms: int) -> tuple[int, ...]:
    return tuple(sorted(rng.randrange(500, chaos_ms) for _ in range(count)))
