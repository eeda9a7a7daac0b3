"""Logs one line per submission request with its request id and outcome, so that a single search
finds a customer's payment.

A single transaction is logged with its account, id and outcome. A batch is logged with counts per
state and the block heights.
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
"""Maximum block heights in one log line. A request of 2,048 transactions spans only a few
blocks.
"""

log = structlog.get_logger("tallystick.api")


def log_one(principal: str, result: TransactionResult) -> None:
    """Log the result of a request with a single transaction."""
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
    """Log the counts per state and reason code for a request with several transactions."""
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
    """Log that a whole request was refused. Overload refusals are skipped, because they come in
    floods and clients retry them.
    """
    if refused.reason not in OVERLOAD:
        log.info("submission refused", principal=principal, reason=refused.reason.code)


def _outcome(receipt: Any) -> dict[str, object]:
    """Return the log fields for a receipt's outcome, or no fields if there is no receipt."""
    if receipt is None:
        return {}
    said = receipt["outcome"]
    return {
        "outcome": str(said["status"]).lower(),
        "why": said["reason"],
        "height": said["height"],
    }
