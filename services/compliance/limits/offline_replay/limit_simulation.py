"""Replays past payments against different limits and totals the outcomes that would have
changed.
"""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from tallystick.contracts.aml.active_limits import group_limits
from tallystick.contracts.aml.rolling_window import BUCKET_MS, BUCKETS
from tallystick.contracts.aml.rules.fraud_score import R28
from tallystick.contracts.aml.what_if import LimitSimulation, Verdict
from tallystick.network.proofs.governance_records import Limit, latest_limits
from tallystick.network.proofs.receipts import INTERIM_STATUSES
from tallystick.network.wire.errors import bad_field_error
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import NewLimit
from tallystick.services.compliance.limits.offline_replay.history_sources import ReplayHistory
from tallystick.services.database.blocks.certified_block import Block
from tallystick.services.database.blocks.decoded_transactions import (
    INSTRUCTION,
    PAYMENT,
    TRANSFER,
    decode_with_outcomes,
    select_row_legs,
)

DIFFERENCES_LISTED_MAX: Final = 1_000
"""Maximum number of changed payments that are listed individually. All are counted."""


@dataclass(frozen=True, slots=True)
class Difference:
    """A payment that would have had a different outcome under the tested limits."""

    height: int
    time_ms: int
    account: bytes
    id: bytes
    creditor: bytes
    asset: str
    amount_minor: int
    verdict: Verdict
    reason: RejectReason | None
    """Why the payment would have been refused."""


@dataclass(slots=True)
class Totals:
    """Replay totals for one asset and tier."""

    payments: int = 0
    refused: int = 0
    refused_minor: int = 0
    passes: int = 0
    passes_minor: int = 0


@dataclass(slots=True)
class LimitsReplayResult:
    """The result of replaying past payments against proposed limits."""

    first_height: int
    last_height: int
    began_ms: int = 0
    ended_ms: int = 0
    totals: dict[tuple[str, int], Totals] = field(default_factory=dict)
    """Totals for each asset and tier whose limits were tested."""
    differences: list[Difference] = field(default_factory=list)
    """The first `DIFFERENCES_LISTED_MAX` payments with a different outcome."""
    counts_per_minute: dict[Verdict, Counter[int]] = field(
        default_factory=lambda: {verdict: Counter() for verdict in Verdict}
    )
    """Number of payments for each verdict, by minute of block time."""

    def count_payments(self, verdict: Verdict) -> int:
        """Return how many replayed payments would have had this result under the proposed
        limits.
        """
        return sum(self.counts_per_minute[verdict].values())


def replay_limits(
    history: ReplayHistory, limits: Sequence[NewLimit], first_height: int
) -> LimitsReplayResult:
    """Replay the payments from `first_height` onwards, with `limits` replacing the current ones.

    Payments from the preceding 25 hours count towards the rolling totals, so they are replayed too
    but not reported.
    """
    if any(limit.rule == R28 for limit in limits):
        raise bad_field_error(
            "a replay cannot evaluate fraud scores; remove fraud_score from the file"
        )
    rules = group_limits(_merge_limits(latest_limits(history.limits()), limits).values())
    tested_tiers = {(limit.asset, limit.tier) for limit in limits}
    simulation = LimitSimulation(rules, tested_tiers, history.tier)
    result = LimitsReplayResult(
        first_height, history.height, totals={key: Totals() for key in sorted(tested_tiers)}
    )
    result.began_ms = result.ended_ms = history.time_ms(first_height)
    warmup_height = history.find_height_at(result.began_ms - BUCKETS * BUCKET_MS)
    for block in history.blocks(warmup_height):
        height = block.header.height
        time_ms = block.header.time_ms
        hour = time_ms // BUCKET_MS
        is_reported = height >= first_height
        for debit in _iter_debits(block):
            payer, payment_id, creditor, asset, amount_minor, original_reason = debit
            tier = simulation.find_affected_tier(payer, asset)
            if tier is None:
                continue
            verdict, reason = simulation.replay_payment(
                payer, asset, tier, amount_minor, hour, original_reason
            )
            if is_reported:
                payment = height, time_ms, payer, payment_id, creditor, asset, amount_minor
                _record_replayed_payment(result, tier, verdict, reason, payment)
        result.ended_ms = time_ms
    return result


def _iter_debits(block: Block) -> Iterator[tuple[bytes, bytes, bytes, str, int, int]]:
    """Yield what the limits evaluated in a block: payer, id, first payee, asset, amount and reason.

    The legs that the sender pays in one asset count as one payment. The reason is 0 if the payment
    passed the limits, which includes one that was reserved or queued.
    """
    for transaction, outcome in decode_with_outcomes(block):
        if outcome.kind not in (TRANSFER, PAYMENT, INSTRUCTION):
            continue
        is_reviewed = outcome.reason == RejectReason.A_PERSON_DECIDES.number
        is_pending_without_review = outcome.status in INTERIM_STATUSES and not is_reviewed
        reason = 0 if is_pending_without_review else outcome.reason
        totals: dict[str, tuple[bytes, int]] = {}
        for leg in select_row_legs(transaction, outcome.status):
            first_creditor, total_minor = totals.get(leg.asset, (leg.payee or b"", 0))
            totals[leg.asset] = first_creditor, total_minor + leg.signed_minor
        for asset, (first_creditor, total_minor) in totals.items():
            yield outcome.account, outcome.id, first_creditor, asset, total_minor, reason


def _merge_limits(
    current: Mapping[tuple[int, str, int], Limit], limits: Sequence[NewLimit]
) -> dict[tuple[int, str, int], Limit]:
    overrides = {
        (limit.rule, limit.asset, limit.tier): Limit(
            limit.rule, 1, 0, limit.asset, limit.tier, limit.limit_minor
        )
        for limit in limits
    }
    return {**current, **overrides}


def _record_replayed_payment(
    result: LimitsReplayResult,
    tier: int,
    verdict: Verdict,
    reason: RejectReason | None,
    payment: tuple[int, int, bytes, bytes, bytes, str, int],
) -> None:
    _, time_ms, _, _, _, asset, amount_minor = payment
    totals = result.totals[asset, tier]
    totals.payments += 1
    minute = time_ms // 60_000
    result.counts_per_minute[verdict][minute] += 1
    if verdict is Verdict.SAME:
        return
    if verdict is Verdict.REFUSED:
        totals.refused += 1
        totals.refused_minor += amount_minor
    else:
        totals.passes += 1
        totals.passes_minor += amount_minor
    if len(result.differences) < DIFFERENCES_LISTED_MAX:
        result.differences.append(Difference(*payment, verdict, reason))
