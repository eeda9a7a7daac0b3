"""What a seed says of ledgers that are looked after: who joins from a snapshot, when, and how small the pieces are.

Drawn from a stream of its own, and only from `plan.UPKEEP_FROM` on: every seed before plays what it always played. Here: the
wishes and nothing of the world; `tending` does it in the middle of chaos.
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

DIES_AFTER = (None, None, 0, 1, 2, 3, 5, 8, 13)
"""The power fails after so many durable changes of a process of upkeep; None: it does not."""


@dataclass(frozen=True, slots=True)
class Pace:
    """The constants of those who give and take snapshots. Small ones make rare paths common: many pieces, little budget, few
    states held, and little patience."""

    state_chunk_bytes: int
    outlines_bytes: int
    read_bytes_per_ms: int
    states_max: int
    state_idle_ms: int
    patience_ms: int

    @contextmanager
    def kept(self) -> Iterator[None]:
        """While this holds, everybody keeps to it."""
        with ExitStack() as stack:
            for module, name, value in (
                (bounds, "STATE_CHUNK_BYTES", self.state_chunk_bytes),
                (block_outlines, "RUN_READ_BYTES", self.outlines_bytes),
                (snapshot_server, "READ_BYTES_PER_MS", self.read_bytes_per_ms),
                (snapshot_server, "STATES_MAX", self.states_max),
                (snapshot_server, "IDLE_MS", self.state_idle_ms),
                (snapshot_download, "WAITED_MS_MAX", 2_000),
                (pruner, "SEGMENT_BYTES", 5_000),
                (pruner, "STEP_ROWS", 5),
                (peer_client, "PEER_TIMEOUT_SECONDS", self.patience_ms / 1_000),
                (peer_client, "GATHER_SECONDS", self.patience_ms / 5_000),
            ):
                stack.enter_context(patch.object(module, name, value))
            yield


@dataclass(frozen=True, slots=True)
class Upkeep:
    pace: Pace
    wipes_ms: tuple[int, ...]
    """When the observer loses its disk, and joins anew."""
    forgets_ms: tuple[int, ...]
    """When a member that has signed loses its ledger, and its operator tries to join anew."""
    prunes_every_ms: int = 0
    """About so often one member, or the observer, lets old transactions go while it runs; 0: never."""
    rots_ms: tuple[int, ...] = ()
    """When a disk has lost, swapped or changed some rows, and is repaired before its node starts again."""
    rots_together_ms: tuple[int, ...] = ()
    """When several disks are damaged at once, whether members change or not. One whole copy of every block is left."""
    puts_back_ms: tuple[int, ...] = ()
    """When a node that prunes is stopped, and gets back from its archive what it has let go."""
    prunes_late_ms: int = 0
    """Up to so long after they were read, old rows leave; 0: at once."""


def drawn(draw: Random, chaos_ms: int) -> Upkeep:
    chunk_bytes, per_ms = draw.choice(((200, 64), (1_000, 64), (1_000, 256), (64 * 1024, 1_024)))
    pace = Pace(
        state_chunk_bytes=chunk_bytes,
        outlines_bytes=draw.choice((1, 5_000, 256 * 1024)),
        read_bytes_per_ms=per_ms,
        states_max=draw.choice((1, 2, 4)),
        state_idle_ms=draw.choice((1_500, 3_000)),
        patience_ms=draw.choice((150, 500)),
    )

    return Upkeep(
        pace,
        _moments(draw, draw.choice((1, 2, 3)), chaos_ms),
        _moments(draw, draw.choice((0, 0, 1)), chaos_ms),
        draw.choice((0, 200, 800)),
        _moments(draw, draw.choice((0, 1, 2)), chaos_ms),
    )


def mended(draw: Random, upkeep: Upkeep, chaos_ms: int) -> Upkeep:
    """What later seeds add: more damage, and the way back from an archive."""
    return replace(
        upkeep,
        rots_together_ms=_moments(draw, draw.choice((0, 1, 2, 3)), chaos_ms),
        puts_back_ms=_moments(draw, draw.choice((1, 2, 3)), chaos_ms)
        if upkeep.prunes_every_ms
        else (),
    )


def _moments(draw: Random, count: int, chaos_ms: int) -> tuple[int, ...]:
    return tuple(sorted(draw.randrange(500, chaos_ms) for _ in range(count)))
