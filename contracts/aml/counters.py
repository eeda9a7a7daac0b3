"""Rolling totals of amounts and payment counts, kept as rings of buckets.

The current bucket is incomplete, so a period covers one bucket more than its length needs. The
error is less than one bucket and always on the strict side. Nothing is ever subtracted, and totals
saturate instead of overflowing.
"""

from collections.abc import Iterator
from typing import Final, NamedTuple

from tallystick.network.proofs.control_records import Counter
from tallystick.network.wire.bounds import AMOUNT_MINOR_MAX
from tallystick.network.wire.transactions.controls import Period


class Span(NamedTuple):
    """The buckets that make up a period."""

    bucket_ms: int
    buckets: int

    @property
    def seconds(self) -> int:
        """The period's nominal length."""
        return self.bucket_ms * (self.buckets - 1) // 1000


SPANS: Final[dict[int, Span]] = {
    Period.HOUR: Span(300_000, 13),
    Period.DAY: Span(3_600_000, 25),
    Period.WEEK: Span(86_400_000, 8),
    Period.MONTH: Span(86_400_000, 32),
}

_KEPT: Final = {span.bucket_ms: span.buckets for span in sorted(SPANS.values())}
"""The number of buckets that a ring keeps, which is what its longest period needs."""


class Tally:
    """One flow of one asset during a block: the stored rings, and what the block adds to them.

    All payments of a block fall into the same bucket, so counting one takes two additions.
    """

    __slots__ = ("amount_minor", "payments", "rings")

    def __init__(self) -> None:
        self.rings: dict[int, Counter] = {}
        """The stored counters, by bucket length."""
        self.amount_minor = 0
        self.payments = 0

    def stored(self, span: Span, time_ms: int) -> tuple[int, int]:
        """Return the minor units and payments of earlier blocks in the period up to `time_ms`."""
        ring = self.rings.get(span.bucket_ms)
        amount_minor = payments = 0
        oldest = time_ms // span.bucket_ms - span.buckets
        for index, amount, count in () if ring is None else ring.buckets:
            if index > oldest:
                amount_minor += amount
                payments += count
        return amount_minor, payments

    def absorb(self, other: "Tally") -> None:
        """Add everything that `other` has counted, when its account joins a customer."""
        self.amount_minor += other.amount_minor
        self.payments += other.payments
        for bucket_ms, theirs in other.rings.items():
            ours = self.rings.get(bucket_ms, theirs)
            sums: dict[int, tuple[int, int]] = {}
            for index, amount, count in theirs.buckets + (() if ours is theirs else ours.buckets):
                before = sums.get(index, (0, 0))
                sums[index] = _saturated(before[0] + amount), before[1] + count
            buckets = tuple((index, *sums[index]) for index in sorted(sums))
            since_ms = max(ours.since_ms, theirs.since_ms)
            self.rings[bucket_ms] = Counter(ours.asset, ours.flow, bucket_ms, since_ms, buckets)

    def after_block(self, time_ms: int) -> Iterator[Counter]:
        """Yield the counters with this block's payments, and without expired buckets."""
        for bucket_ms in sorted(self.rings):
            ring, now = self.rings[bucket_ms], time_ms // bucket_ms
            buckets, oldest = ring.buckets, now - _KEPT[bucket_ms]
            if buckets and buckets[0][0] <= oldest:
                buckets = tuple([each for each in buckets if each[0] > oldest])
            if self.payments:
                amount_minor, payments = self.amount_minor, self.payments
                if buckets and buckets[-1][0] == now:
                    amount_minor += buckets[-1][1]
                    payments += buckets[-1][2]
                    buckets = buckets[:-1]
                buckets += ((now, _saturated(amount_minor), payments),)
            if buckets is not ring.buckets:
                ring = Counter(ring.asset, ring.flow, bucket_ms, ring.since_ms, buckets)
            yield ring


def _saturated(amount_minor: int) -> int:
    return min(amount_minor, AMOUNT_MINOR_MAX)
