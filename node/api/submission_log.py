"""Logs one line per submission request with its request id and outcome, so that a single search
finds a customer's payment.

A single transaction is logged with its account, id and outcome. A batch is logged with counts per
state and the block heights. So are a batch's individual retries: a gateway reports a payment with a
sanctions hit as pending, and its outcome here would reveal the hit.
"""

from collections.abc import Sequence
from typing import Any, Final, TypeAlias

from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.node.api.schemas import TransactionResult
from tallystick.node.core.effects import Answer
from tallystick.server.http.error_responses import OVERLOAD_REASONS
from tallystick.server.process.log_setup import CachedLogger

HEIGHTS_MAX: Final = 16
"""Maximum block heights in one log line. A request of 2,048 transactions spans only a few
blocks.
"""

Tally: TypeAlias = dict[tuple[str, RejectReason | None], int]
"""The number of a request's results with each state and reason."""

_log = CachedLogger("tallystick.api")


def log_single_submission(principal: str, result: TransactionResult) -> None:
    _log.get().info(
        "submitted",
        principal=principal,
        account=result.account,
        id=result.id,
        state=result.state,
        reason=result.reason,
        **_outcome_log_fields(result.receipt),
    )


def count_results(answers: Sequence[Answer]) -> Tally:
    """Count results by state and reason, for the metrics and the log."""
    counts: Tally = {}
    for answer in answers:
        key = answer.state, answer.reason
        counts[key] = counts.get(key, 0) + 1
    return counts


def log_bulk_submission(principal: str, answers: Sequence[Answer], counts: Tally) -> None:
    """Log the counts per state and reason code for a request with several transactions."""
    states: dict[str, int] = {}
    reasons: dict[str, int] = {}
    for (state, reason), count in counts.items():
        states[state] = states.get(state, 0) + count
        if reason is not None:
            reasons[reason.code] = reasons.get(reason.code, 0) + count
    heights = sorted({answer.height for answer in answers if answer.state == "final"})
    _log.get().info(
        "submitted",
        principal=principal,
        transactions=len(answers),
        states=states,
        reasons=reasons,
        heights=heights[:HEIGHTS_MAX],
    )


def log_refused_submission(principal: str, error: Refused) -> None:
    """Log that a whole request was refused. Overload refusals are skipped, because they come in
    floods and clients retry them.
    """
    if error.reason not in OVERLOAD_REASONS:
        _log.get().info("submission refused", principal=principal, reason=error.reason.code)


def _outcome_log_fields(receipt: Any) -> dict[str, object]:
    if receipt is None:
        return {}
    outcome = receipt["outcome"]
    return {
        "outcome": str(outcome["status"]).lower(),
        "why": outcome["reason"],
        "height": outcome["height"],
    }
