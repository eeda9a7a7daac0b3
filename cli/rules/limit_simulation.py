"""Replays past payments against different limits and totals the outcomes that would have
changed.
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from tallystick.cli.rules.history_sources import ReplayHistory
from tallystick.contracts.aml.active_limits import rules_of
from tallystick.contracts.aml.rolling_window import BUCKET_MS, BUCKETS
from tallystick.contracts.aml.rules.fraud_score import R28
from tallystick.contracts.aml.what_if import LimitSimulation, Verdict
from tallystick.network.proofs.governance_records import Limit, latest
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import NewLimit
from tallystick.services.books.projection.decoded_transactions import TRANSFER, pairs_of

NAMED_MAX: Final = 1_000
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

    first: int
    last: int
    began_ms: int = 0
    ended_ms: int = 0
    totals: dict[tuple[str, int], Totals] = field(default_factory=dict)
    """Totals for each asset and tier whose limits were tested."""
    differences: list[Difference] = field(default_factory=list)
    """The first `NAMED_MAX` payments with a different outcome."""
    minutes: dict[Verdict, Counter[int]] = field(
        default_factory=lambda: {each: Counter() for each in Verdict}
    )
    """Number of payments for each verdict, by minute of block time."""

    def number(self, verdict: Verdict) -> int:
        """Return how many replayed payments would have had this result under the proposed
        limits.
        """
        return sum(self.minutes[verdict].values())


def replay(history: ReplayHistory, limits: Sequence[NewLimit], first: int) -> LimitsReplayResult:
    """Replay the payments from block `first` onwards, with `limits` replacing the current ones.

    Payments from the preceding 25 hours count towards the rolling totals, so they are replayed too
    but not reported.
    """
    if any(limit.rule == R28 for limit in limits):
        raise Refused(
            RejectReason.BAD_FIELD,
            "a replay cannot evaluate fraud scores; remove fraud_score from the file",
        )
    rules = rules_of(_with(latest(history.limits()), limits).values())
    tried = {(limit.asset, limit.tier) for limit in limits}
    what_if = LimitSimulation(rules, tried, history.tier)
    trial = LimitsReplayResult(
        first, history.height, totals={key: Totals() for key in sorted(tried)}
    )
    trial.began_ms = trial.ended_ms = history.time_ms(first)
    begin = history.height_at(trial.began_ms - BUCKETS * BUCKET_MS)
    for block in history.blocks(begin):
        height, time_ms = block.header.height, block.header.time_ms
        hour, shown = time_ms // BUCKET_MS, height >= first
        for transaction, ended in pairs_of(block):
            if ended.kind != TRANSFER:
                continue
            asset, amount_minor = transaction.asset, transaction.amount_minor  # type: ignore[union-attr]
            tier = what_if.concerns(ended.account, asset)
            if tier is None:
                continue
            verdict, reason = what_if.judge(
                ended.account, asset, tier, amount_minor, hour, ended.reason
            )
            if shown:
                creditor = transaction.creditor  # type: ignore[union-attr]
                place = height, time_ms, ended.account, ended.id, creditor, asset, amount_minor
                _count(trial, tier, verdict, reason, place)
        trial.ended_ms = time_ms
    return trial


def _with(
    now: Mapping[tuple[int, str, int], Limit], limits: Sequence[NewLimit]
) -> dict[tuple[int, str, int], Limit]:
    other = {
        (each.rule, each.asset, each.tier): Limit(
            each.rule, 1, 0, each.asset, each.tier, each.limit_minor
        )
        for each in limits
    }
    return {**now, **other}


def _count(
    trial: LimitsReplayResult,
    tier: int,
    verdict: Verdict,
    reason: RejectReason | None,
    place: tuple[int, int, bytes, bytes, bytes, str, int],
) -> None:
    _, time_ms, _, _, _, asset, amount_minor = place
    totals = trial.totals[asset, tier]
    totals.payments += 1
    trial.minutes[verdict][time_ms // 60_000] += 1
    if verdict is Verdict.SAME:
        return
    if verdict is Verdict.REFUSED:
        totals.refused += 1
        totals.refused_minor += amount_minor
    else:
        totals.passes += 1
        totals.passes_minor += amount_minor
    if len(trial.differences) < NAMED_MAX:
        trial.differences.append(Difference(*place, verdict, reason))
