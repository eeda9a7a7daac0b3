"""Rebuilds a ledger from certified blocks, taken from the damaged ledger where possible and
otherwise from peers.

The damaged disk is treated as one more untrusted peer, using the node's normal catch-up
(`node.core.sync.catch_up`). A block is accepted if it chains back to genesis, a quorum
certificate covers it, and executing it gives the certified result. The new ledger is written in
synced batches, so a rebuild resumes after a crash.
"""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field

from tallystick.common.errors import OperationalError
from tallystick.network.proofs.quorum_certificates import Verify
from tallystick.network.wire import bounds
from tallystick.network.wire.genesis import Genesis
from tallystick.network.wire.ids import Height
from tallystick.network.wire.keys import verify_vote
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.ledger.pruning_boundary import first_complete_height
from tallystick.node.core.mempool.admission import BodyChecker
from tallystick.node.core.messages import Blocks, FinalBlock
from tallystick.node.core.ports import Store
from tallystick.node.core.sync.block_outlines import has_all_transactions
from tallystick.node.core.sync.catch_up import RANGE_BYTES_MAX, CatchUp
from tallystick.node.maintenance.height_set import HeightSet
from tallystick.node.maintenance.ports import WritableStore
from tallystick.node.maintenance.prune.block_completion import LocalBlocks
from tallystick.node.maintenance.verify.findings import Progress, ignore_progress

REQUEST_ATTEMPTS_MAX = 12
"""Failed requests for one height after which the repair gives up: three for each of four
validators.
"""

FetchPeerBlocks = Callable[[int], Awaitable[Blocks | None]]
"""Requests blocks from the next peer, starting at a height. Returns None on timeout."""


@dataclass(slots=True)
class LedgerRebuilder:
    """Rebuilds a ledger into `target`. `source` is the damaged one, or None if it is unusable."""

    genesis: Genesis
    source: Store | None
    target: WritableStore
    request_blocks: FetchPeerBlocks | None = None
    verify: Verify = verify_vote
    local_blocks: LocalBlocks | None = None
    """All local sources of blocks, or None to use only `source`."""
    fetched_heights: HeightSet = field(default_factory=HeightSet)
    """Heights of the blocks that came from peers."""

    async def run(self, min_height: int, progress: Progress = ignore_progress) -> Ledger:
        """Rebuild the ledger to at least height `min_height` and return it.

        Raises `OperationalError` if a block is unavailable, and `InvariantError` if executing a
        certified block gives a different result.
        """
        ledger = Ledger(self.genesis, self.target)
        self._write_rows(ledger)
        catch_up = CatchUp(ledger, self.verify)
        check_body = BodyChecker(self.genesis).check
        while ledger.height < min_height:
            first_height = ledger.height + 1
            bodies = self._read_local_blocks(catch_up, first_height)
            if bodies is None:
                bodies = await self._fetch_peer_blocks(catch_up, first_height)
                catch_up.on_checked(tuple([check_body(raw) for raw in bodies]))
                self.fetched_heights.update(range(first_height, ledger.height + 1))
            else:
                catch_up.on_checked(tuple([check_body(raw) for raw in bodies]))
            self._write_rows(ledger)
            progress("rebuild", ledger.height, min_height)
        return ledger

    def _write_rows(self, ledger: Ledger) -> None:
        pairs = ledger.rows.drain()
        if pairs:
            self.target.write([pairs])

    def _read_local_blocks(self, catch_up: CatchUp, first_height: int) -> tuple[bytes, ...] | None:
        local_blocks = self.local_blocks or LocalBlocks(self.source, None)
        return catch_up.on_blocks(read_local_block_range(local_blocks, first_height))

    async def _fetch_peer_blocks(self, catch_up: CatchUp, first_height: int) -> tuple[bytes, ...]:
        if self.request_blocks is not None:
            for _ in range(REQUEST_ATTEMPTS_MAX):
                response = await self.request_blocks(first_height)
                bodies = catch_up.on_blocks(response) if response is not None else None
                if bodies is not None:
                    return bodies
        raise OperationalError(
            f"block {first_height}, or a later block needed for its certificate, is damaged or "
            "missing, and no peer supplied it. Progress has been saved; run the command again "
            f"when you can reach a validator{self._format_snapshot_hint(first_height)}"
        )

    def _format_snapshot_hint(self, height: int) -> str:
        """Return a hint for the error message about a missing block, suggesting a repair from a
        snapshot.

        The hint is empty unless the block is older than the damaged ledger's first full block.
        """
        try:
            first_height = 1 if self.source is None else first_complete_height(self.source)
        except OperationalError:
            first_height = 1
        if height >= first_height:
            return ""
        return (
            f" that has full blocks from {height} on ({RejectReason.BELOW_SNAPSHOT.code}: this "
            f"ledger has none below {first_height}). Alternatively, use --from-snapshot"
        )


def read_local_block_range(local_blocks: LocalBlocks, first_height: int) -> Blocks:
    """Read a verifiable range of blocks from the node's own ledger or archive. The range is empty
    if any of its blocks is unreadable or lacks its transactions.

    It runs from `first_height` to the next block that has its own quorum certificate and never
    further, so that each block keeps its original certificate.
    """
    blocks: list[FinalBlock] = []
    size = 0
    while len(blocks) < 2 * bounds.CATCH_UP_BLOCKS_MAX:
        height = first_height + len(blocks)
        record = next(filter(has_all_transactions, local_blocks.find_records(height)), None)
        if record is None:
            break  # damaged or only an outline, so fetch it from a peer
        # Estimate the encoded size, with a fixed overhead per block and per transaction.
        size += 300 + sum(map(len, record.bodies)) + 3 * len(record.bodies)
        if size > RANGE_BYTES_MAX:
            break
        blocks.append(FinalBlock(record.header, record.result, record.bodies))
        if record.certificate.height == height:
            return Blocks(first_height, Height(height), tuple(blocks), record.certificate)
    return Blocks(first_height, Height(0), (), None)
