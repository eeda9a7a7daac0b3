"""One line in the log for each request that submits: what became of it, beside its id, so that one search finds a customer's payment.

A request with one transaction names it and its outcome; one with many says how many got how far, and in which blocks.
"""

from collections import Counter
from collections.abc import Sequence
from typing import Any, Final

import structlog

from tallystick.network.wire.errors import Refused
from tallystick.node.api.schemas import TransactionResult
from tallystick.node.core.effects import Answer
from tallystick.server.http.error_responses import OVERLOAD

HEIGHTS_MAX: Final = 16
"""Blocks that one line names. A request of 2,048 transactions fits into a few."""

log = structlog.get_logger("tallystick.api")


def log_one(principal: str, result: TransactionResult) -> None:
    """Log what became of the only transaction of a request."""
    log.info(
        "submitted",
        principal=principal,
        account=result.account,
        id=result.id,
        state=result.state,
        reason=result.reason,
        **_outcome(result.receipt),
    )


def log_many(principal: str, answers: Sequence[Answer]) -> None:
    """Log how far the transactions of a request got."""
    reasons = Counter(each.reason.code for each in answers if each.reason is not None)
    heights = sorted({each.height for each in answers if each.state == "final"})
    log.info(
        "submitted",
        principal=principal,
        transactions=len(answers),
        states=dict(Counter(each.state for each in answers)),
        reasons=dict(reasons),
        heights=heights[:HEIGHTS_MAX],
    )


def log_refused(principal: str, refused: Refused) -> None:
    """Log that a request was refused whole. Not for want of room: then there are many, and clients send the same again."""
    if refused.reason not in OVERLOAD:
        log.info("submission refused", principal=principal, reason=refused.reason.code)


def _outcome(receipt: Any) -> dict[str, object]:
    """What a receipt's document says of its transaction; nothing without one."""
    if receipt is None:
        return {}
    said = receipt["outcome"]
    return {
        "outcome": str(said["status"]).lower(),
        "why": said["reason"],
        "height": said["height"],
    }
