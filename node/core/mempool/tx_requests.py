"""Serves other validators' requests for specific pending transactions, subject to a rate limit.

`node.core.sync.block_server` serves final blocks, and `node.core.sync.fetcher` sends our own
requests.
"""

from typing import Final

from tallystick.network.wire.frames import Channel
from tallystick.network.wire.ids import BodyId, NodeId
from tallystick.network.wire.transactions import Transaction
from tallystick.node.core.effect_collector import Step
from tallystick.node.core.mempool.peer_quota import PeerRateLimiter
from tallystick.node.core.mempool.pending_upgrades import readers_of
from tallystick.node.core.mempool.pool import Mempool
from tallystick.node.core.messages import BODY_MESSAGE, BodiesResponse

GIVEN_BYTES_MIN: Final = 16 * 1024
"""The minimum size charged for a response, which allows 1,000 requests per second. An honest
validator retries after 150 ms.
"""


def serve_transactions(
    pool: Mempool,
    allowance: PeerRateLimiter,
    to: NodeId,
    ids: tuple[BodyId, ...],
    now_ms: int,
    step: Step,
) -> None:
    """Send a validator the requested transactions that are in our mempool.

    Duplicate ids are answered once, because 512 copies of a large transaction would be 4 MB.
    """
    if not allowance.may_have(to, now_ms):
        return step.trace("peer-asks-too-much", peer=to)
    have = [pool.get(body_id) for body_id in dict.fromkeys(ids)]
    bodies = tuple(
        [each.body.raw for each in have if each is not None and may_read(each.body.transaction, to)]
    )
    answer = BODY_MESSAGE.encode(BodiesResponse(bodies))
    allowance.had(to, len(answer), now_ms)
    if bodies:
        step.send(Channel.BODIES, answer, to)
    return None


def may_read(transaction: Transaction, member: NodeId) -> bool:
    """Return whether this transaction may be sent to the validator `member`."""
    readers = readers_of(transaction)
    return readers is None or member in readers
