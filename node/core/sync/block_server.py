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
    FinalBlock,
    HorizonRequest,
    OutlinesRequest,
    StateRequest,
)
from tallystick.node.core.proposals.validation import ProposalValidator
from tallystick.node.core.sync import catch_up
from tallystick.node.core.sync.block_outlines import is_whole
from tallystick.node.core.sync.catch_up import size_of
from tallystick.node.core.sync.snapshot_server import Snapshots

SERVED_BYTES_MIN = 64 * 1024
"""The minimum size charged for a response, which allows 250 requests per second. A request is a few
bytes, but a response can be 4 MB.
"""


@dataclass(slots=True)
class CatchUpServer:
    """Responds to requests on the catch-up channel."""

    allowance: PeerRateLimiter = field(default_factory=lambda: PeerRateLimiter(SERVED_BYTES_MIN))
    snapshots: Snapshots = field(default_factory=Snapshots)

    def answer(
        self,
        asked: CatchUpMessage,
        peer: NodeId,
        ledger: Ledger,
        judging: ProposalValidator,
        now_ms: int,
        step: Step,
    ) -> None:
        """Respond to one catch-up request, unless the peer is over its rate limit. Messages that
        are not requests are ignored.
        """
        if isinstance(asked, HorizonRequest | OutlinesRequest | StateRequest):
            found = self.snapshots.answer(asked, peer, ledger, now_ms, catch_up.RUN_BYTES_MAX)
            if found is None:
                return step.trace("peer-asks-too-much", peer=peer)
            return _give(CATCH_UP_MESSAGE.encode(found), peer, step)
        if not self.allowance.may_have(peer, now_ms):
            return step.trace("peer-asks-too-much", peer=peer)
        if isinstance(asked, BlocksRequest):
            answer = CATCH_UP_MESSAGE.encode(serve(ledger, asked.height))
        elif isinstance(asked, BlockDataRequest):
            data = judging.uncommitted.get(Link(asked.link))
            if data is None:
                return None
            answer = CATCH_UP_MESSAGE.encode(BlockDataResponse(BLOCK_DATA.encode(data)))
        else:
            return None
        self.allowance.had(peer, len(answer), now_ms)
        return _give(answer, peer, step)


def _give(answer: bytes, peer: NodeId, step: Step) -> None:
    """Send a response, unless it exceeds the maximum frame size."""
    if len(answer) > payload_bytes_max(Channel.CATCH_UP):
        return step.trace("answer-too-large", peer=peer, bytes=len(answer))
    return step.send(Channel.CATCH_UP, answer, peer)


def serve(ledger: Ledger, height: int) -> Blocks | BelowSnapshot:
    """Return a range of final blocks that starts at `height` and ends with a block that has its own
    certificate.
    """
    if ledger.blocks.whole_from > max(1, height):
        return BelowSnapshot(height, ledger.blocks.whole_from)
    blocks: list[FinalBlock] = []
    certificate: Certificate | None = None
    complete = size = stored_size = 0
    at = max(1, height)
    while at <= ledger.height and len(blocks) < 2 * bounds.CATCH_UP_BLOCKS_MAX:
        record = ledger.block(at)
        if record is None or not is_whole(record):
            break
        block = FinalBlock(record.header, record.result, record.bodies)
        size += size_of(block)
        if size > catch_up.RUN_BYTES_MAX:
            break
        blocks.append(block)
        # The peer stores the range under one certificate, and must serve it whole to the books.
        findings = record.findings if isinstance(record, BlockRecord2) else ()
        stored_size += size_of(block) + sum(map(len, (*record.outcomes, *findings)))
        if record.certificate.height == at:
            complete, certificate = len(blocks), record.certificate
            closes = record.result.next_epoch != NO_CHANGE
            is_large = stored_size >= bounds.CATCH_UP_BYTES
            if closes or len(blocks) >= bounds.CATCH_UP_BLOCKS_MAX or is_large:
                break
        at += 1
    return Blocks(height, Height(ledger.height), tuple(blocks[:complete]), certificate)
