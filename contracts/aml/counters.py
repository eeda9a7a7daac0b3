"""Rolling totals of amounts and payment counts, kept as rings of buckets.

The current bucket is incomplete, so a period covers one bucket more than its length needs. The
error is less than one bucket and always on the strict side. Totals saturate instead of
overflowing.

A counter stores each period's total up to the current five-minute slot. A payment therefore costs
the same however full the rings are, and the rings are decoded only when the slot changes.
"""

from bisect import bisect_right
from typing import Final, NamedTuple, TypeAlias

from msgspec import Raw, Struct, msgpack

from tallystick.network.wire.bounds import AMOUNT_MINOR_MAX
from tallystick.network.wire.transactions.controls import Period

SLOT_MS: Final = 300_000
"""The length of the shortest bucket. Every other bucket consists of whole slots."""


class Span(NamedTuple):
    """The buckets that make up a period."""

    ring: int
    """The position of the period's ring in a counter."""
    bucket_ms: int
    buckets: int

    @property
    def seconds(self) -> int:
        """The period's nominal length."""
        return self.bucket_ms * (self.buckets - 1) // 1000


SPANS: Final[dict[int, Span]] = {
    Period.HOUR: Span(0, SLOT_MS, 13),
    Period.DAY: Span(1, 3_600_000, 25),
    Period.WEEK: Span(2, 86_400_000, 8),
    Period.MONTH: Span(2, 86_400_000, 32),
}

_RING_SPANS: Final = tuple({span.ring: span for span in sorted(SPANS.values())}.values())
"""The longest period of each ring, which determines how many buckets the ring keeps."""
_DAY: Final = SPANS[Period.DAY]


def get_column_index(period: int, counts_payments: bool) -> int:
    """Return the index in `RollingCounter.earlier` of a period's amount or number of payments."""
    return 2 * (period - Period.HOUR) + counts_payments


_DAY_MINOR: Final = get_column_index(Period.DAY, False)


class _Ring(Struct, array_like=True, gc=False):
    """The modifiable form of a `Ring`."""

    since_ms: int
    indexes: list[int]
    amounts_minor: list[int]
    payments: list[int]

    def add(self, index: int, amount_minor: int, payments: int, overlaps: bool = False) -> None:
        position = bisect_right(self.indexes, index)
        if not position or self.indexes[position - 1] != index:
            self.indexes.insert(position, index)
            self.amounts_minor.insert(position, 0)
            self.payments.insert(position, 0)
            position += 1
        if overlaps:
            amount_minor = max(0, amount_minor - self.amounts_minor[position - 1])
            payments = max(0, payments - self.payments[position - 1])
        total_minor = self.amounts_minor[position - 1] + amount_minor
        self.amounts_minor[position - 1] = min(total_minor, AMOUNT_MINOR_MAX)
        self.payments[position - 1] += payments


_Rings: TypeAlias = list[_Ring | None]
_decode: Final = msgpack.Decoder(_Rings).decode
_encode: Final = msgpack.Encoder().encode


class RollingCounter(Struct, array_like=True, gc=False):
    """The modifiable form of a `Counter`, with the same fields and encoding.

    Call `advance` before reading `earlier` or adding to `amount_minor` and `payments`.
    """

    slot: int
    amount_minor: int = 0
    payments: int = 0
    earlier: tuple[int, ...] = (0, 0) * len(SPANS)
    ring_bits: int = 0
    rings: Raw = Raw(_encode([None] * len(_RING_SPANS)))

    def advance(self, time_ms: int) -> None:
        """Move to the slot of `time_ms`, and drop the buckets that have expired by then."""
        self._store_rings(self._decode_current_rings(), time_ms)

    def start(self, ring_bits: int, time_ms: int) -> None:
        """Start the rings in `ring_bits` that do not exist yet. They exclude earlier payments."""
        if ring_bits & ~self.ring_bits:
            rings = self._decode_current_rings()
            for position, ring in enumerate(rings):
                if ring is None and ring_bits >> position & 1:
                    rings[position] = _Ring(time_ms, [], [], [])
            self.ring_bits |= ring_bits
            self._store_rings(rings, time_ms)

    def merge(self, other: "RollingCounter", time_ms: int, overlaps: bool = False) -> None:
        """Add everything that `other` has counted, when an account joins or leaves a customer.

        With `overlaps`, both have counted the same payments, so each bucket gets the larger value.
        """
        rings = self._decode_current_rings()
        for position, other_ring in enumerate(other._decode_current_rings()):
            ring = rings[position]
            if ring is None:
                rings[position] = other_ring
            elif other_ring is not None:
                ring.since_ms = max(ring.since_ms, other_ring.since_ms)
                buckets = zip(
                    other_ring.indexes, other_ring.amounts_minor, other_ring.payments, strict=True
                )
                for bucket in buckets:
                    ring.add(*bucket, overlaps)
        self.ring_bits |= other.ring_bits
        self._store_rings(rings, time_ms)

    def subtract(self, amount_minor: int, counted_ms: int, ring_bits: int, time_ms: int) -> None:
        """Take back an amount that the rings in `ring_bits` counted at `counted_ms`.

        A bucket that has expired is gone, and a saturated one no longer knows its true total.
        """
        rings = self._decode_current_rings()
        for position, ring in enumerate(rings):
            bucket = counted_ms // _RING_SPANS[position].bucket_ms
            if ring is not None and ring_bits >> position & 1 and bucket in ring.indexes:
                index = ring.indexes.index(bucket)
                if ring.amounts_minor[index] < AMOUNT_MINOR_MAX:
                    ring.amounts_minor[index] = max(0, ring.amounts_minor[index] - amount_minor)
        self._store_rings(rings, time_ms)

    def ring_start_ms(self, span: Span) -> int | None:
        """Return when the ring of a period started, or None if it has not."""
        ring = _decode(self.rings)[span.ring]
        return None if ring is None else ring.since_ms

    def hourly_totals(self, time_ms: int) -> list[tuple[int, int]]:
        """Return (hours since the Unix epoch, minor units) for the day up to `time_ms`."""
        ring = self._decode_current_rings()[_DAY.ring]
        oldest = time_ms // _DAY.bucket_ms - _DAY.buckets
        buckets = () if ring is None else zip(ring.indexes, ring.amounts_minor, strict=True)
        return [bucket for bucket in buckets if bucket[0] > oldest]

    def daily_total_minor(self, time_ms: int) -> int:
        """Return the amount of the day up to `time_ms`. This needs no call of `advance`."""
        if self.slot * SLOT_MS // _DAY.bucket_ms == time_ms // _DAY.bucket_ms:
            return self.earlier[_DAY_MINOR] + self.amount_minor
        return sum([amount_minor for _, amount_minor in self.hourly_totals(time_ms)])

    def _decode_current_rings(self) -> _Rings:
        rings = _decode(self.rings)
        if self.payments:
            time_ms = self.slot * SLOT_MS
            for position, ring in enumerate(rings):
                if ring is not None:
                    ring.add(
                        time_ms // _RING_SPANS[position].bucket_ms, self.amount_minor, self.payments
                    )
        return rings

    def _store_rings(self, rings: _Rings, time_ms: int) -> None:
        """Replace the counter's contents with `rings`, as of `time_ms`."""
        period_totals: list[int] = []
        for span in SPANS.values():
            ring = rings[span.ring]
            if ring is None:
                period_totals += (0, 0)
                continue
            last_expired_bucket = time_ms // span.bucket_ms - span.buckets
            expired_count = bisect_right(ring.indexes, last_expired_bucket)
            total_minor = min(sum(ring.amounts_minor[expired_count:]), AMOUNT_MINOR_MAX)
            payment_count = sum(ring.payments[expired_count:])
            period_totals += (total_minor, payment_count)
            if expired_count and span is _RING_SPANS[span.ring]:
                del ring.indexes[:expired_count]
                del ring.amounts_minor[:expired_count]
                del ring.payments[:expired_count]
        self.slot = time_ms // SLOT_MS
        self.amount_minor = 0
        self.payments = 0
        self.earlier = tuple(period_totals)
        self.rings = Raw(_encode(rings))
