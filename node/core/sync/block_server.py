"""Serves blocks to peers that are catching up: ranges of final blocks with a certificate, and
individual non-final blocks.

Requests are rate-limited per peer, and a range never extends past the end of an epoch.
`node.core.sync.catch_up` verifies the responses on the requesting side.
"""

from dataclasses import dataclass, field

from tallystick.network.proofs.quorum_certificates import Certificate
from tallystick.network.wire import bounds
from tallystick.network.wire.blocks import NO_CHANGE
from tallystick.network.wire.frames import Channel, payload_bytes_max
from tallystick.network.wire.ids import Height, Link, NodeId
from tallystick.node.core.effect_collector import Step
from tallystick.node.core.ledger.block_data import BLOCK_DATA
from tallystick.node.core.ledger.block_record import BlockRecord2
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.mempool.peer_quota import PeerRateLimiter
from tallystick.node.core.messages import (
    CATCH_UP_MESSAGE,
    BelowSnapshot,
    BlockDataRequest,
    BlockDataResponse,
    Blocks,
    BlocksRequest,
    CatchUpMessage,
    EpochsRequest,
    FinalBlock,
    HorizonRequest,
    OutlinesRequest,
    StateRequest,
)
from tallystick.node.core.proposals.validation import ProposalValidator
from tallystick.node.core.sync import catch_up
from tallystick.node.core.sync.block_outlines import has_all_transactions
from tallystick.node.core.sync.catch_up import estimate_block_size
from tallystick.node.core.sync.snapshot_server import SnapshotServer

SERVED_BYTES_MIN = 64 * 1024
"""The minimum size charged for a response, which allows 250 requests per second. A request is a few
bytes, but a response can be 4 MB.
"""


@dataclass(slots=True)
class CatchUpServer:
    """Responds to requests on the catch-up channel."""

    rate_limiter: PeerRateLimiter = field(default_factory=lambda: PeerRateLimiter(SERVED_BYTES_MIN))
    snapshots: SnapshotServer = field(default_factory=SnapshotServer)

    def handle_request(
        self,
        request: CatchUpMessage,
        peer: NodeId,
        ledger: Ledger,
        validator: ProposalValidator,
        now_ms: int,
        step: Step,
    ) -> None:
        """Respond to one catch-up request, unless the peer is over its rate limit. Messages that
        are not requests are ignored.
        """
        if isinstance(request, EpochsRequest | HorizonRequest | OutlinesRequest | StateRequest):
            snapshot_response = self.snapshots.handle_request(
                request, peer, ledger, now_ms, catch_up.RANGE_BYTES_MAX
            )
            if snapshot_response is None:
                step.trace("peer-asks-too-much", peer=peer)
            else:
                _send_response(CATCH_UP_MESSAGE.encode(snapshot_response), peer, step)
            return
        if not self.rate_limiter.is_within_limit(peer, now_ms):
            step.trace("peer-asks-too-much", peer=peer)
            return
        if isinstance(request, BlocksRequest):
            response = CATCH_UP_MESSAGE.encode(serve_block_range(ledger, request.height))
        elif isinstance(request, BlockDataRequest):
            data = validator.uncommitted.get(Link(request.link))
            if data is None:
                return
            response = CATCH_UP_MESSAGE.encode(BlockDataResponse(BLOCK_DATA.encode(data)))
        else:
            return
        self.rate_limiter.charge(peer, len(response), now_ms)
        _send_response(response, peer, step)


def _send_response(response: bytes, peer: NodeId, step: Step) -> None:
    """Send a response, unless it exceeds the maximum frame size."""
    if len(response) > payload_bytes_max(Channel.CATCH_UP):
        return step.trace("answer-too-large", peer=peer, bytes=len(response))
    return step.send(Channel.CATCH_UP, response, peer)


def serve_block_range(ledger: Ledger, height: int) -> Blocks | BelowSnapshot:
    """Return a range of final blocks that starts at `height` and ends with a block that has its own
    certificate.
    """
    if ledger.blocks.complete_from_height > max(1, height):
        return BelowSnapshot(height, ledger.blocks.complete_from_height)
    blocks: list[FinalBlock] = []
    certificate: Certificate | None = None
    complete_count = response_size = stored_size = 0
    next_height = max(1, height)
    while next_height <= ledger.height and len(blocks) < 2 * bounds.CATCH_UP_BLOCKS_MAX:
        record = ledger.block(next_height)
        if record is None or not has_all_transactions(record):
            break
        block = FinalBlock(record.header, record.result, record.bodies)
        response_size += estimate_block_size(block)
        if response_size > catch_up.RANGE_BYTES_MAX:
            break
        blocks.append(block)
        # The peer stores the range under one certificate, and must serve it whole to the books.
        findings = record.findings if isinstance(record, BlockRecord2) else ()
        stored_size += estimate_block_size(block) + sum(map(len, (*record.outcomes, *findings)))
        if record.certificate.height == next_height:
            complete_count = len(blocks)
            certificate = record.certificate
            closes_epoch = record.result.next_epoch != NO_CHANGE
            is_large = stored_size >= bounds.CATCH_UP_BYTES
            if closes_epoch or len(blocks) >= bounds.CATCH_UP_BLOCKS_MAX or is_large:
                break
        next_height += 1
    return Blocks(height, Height(ledger.height), tuple(blocks[:complete_count]), certificate)
