"""Tracks how much of an asset an account sent in the last 24 hours, as hourly totals.

The totals are stored in the account record. The current hour is incomplete, so 25 buckets are kept;
they cover between 24 and 25 hours. The same funds can circulate many times, so a total can exceed
the supply cap. Totals therefore saturate instead of overflowing.

Only settled payments are counted. The limit is enforced in
`tallystick.contracts.aml.rules.check_rolling_total`.
"""

from typing import Annotated

from msgspec import Meta, Struct

from tallystick.network.wire.bounds import AMOUNT_MINOR_MAX
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason

BUCKET_MS = 3_600_000
"""The length of a bucket: one hour of block time, aligned to the Unix epoch."""

BUCKETS = 25
"""The number of hourly buckets kept, including the current hour."""

Hour = Annotated[int, Meta(ge=0, le=2**53 - 1)]
Sum = Annotated[int, Meta(ge=0, le=AMOUNT_MINOR_MAX)]


def hours_since_epoch(time_ms: int) -> int:
    """Return the number of whole hours between the Unix epoch and `time_ms`."""
    return time_ms // BUCKET_MS


class Window(Struct, array_like=True, frozen=True, forbid_unknown_fields=True, gc=False):
    """Hourly totals that one account sent of one asset, in minor units, saturating at 2**63 - 1."""

    hour: Hour
    """The most recent hour in which a payment settled."""
    current_minor: Sum
    """The amount sent during `hour`."""
    earlier_minor: Sum
    """The cached sum of `earlier`, which saves adding 24 numbers for each payment."""
    earlier: Annotated[tuple[tuple[Hour, Sum], ...], Meta(max_length=BUCKETS - 1)] = ()
    """(hour, amount sent) for each retained earlier hour with a payment, oldest first."""

    def sent_minor(self, hour: int) -> int:
        """Return the total sent in the 25 hourly buckets that end with `hour`."""
        total = self.current_minor + self.earlier_minor
        if hour > self.hour:
            oldest = hour - BUCKETS + 1
            total = sum(
                amount_minor for bucket_hour, amount_minor in self.earlier if bucket_hour >= oldest
            )
            if self.hour >= oldest:
                total += self.current_minor
        if total > AMOUNT_MINOR_MAX:
            return AMOUNT_MINOR_MAX
        return total

    def with_payment(self, hour: int, amount_minor: int) -> "Window":
        """Return a copy of the window that includes a payment settled in `hour`.

        A payment from before the most recent hour is counted in the most recent hour.
        """
        if hour <= self.hour:
            current_minor = self.current_minor + amount_minor
            if current_minor > AMOUNT_MINOR_MAX:
                current_minor = AMOUNT_MINOR_MAX
            return Window(self.hour, current_minor, self.earlier_minor, self.earlier)
        oldest_hour = hour - BUCKETS + 1
        buckets = (*self.earlier, (self.hour, self.current_minor))
        earlier_buckets = tuple(bucket for bucket in buckets if bucket[0] >= oldest_hour)
        return Window(hour, amount_minor, _saturated_sum(earlier_buckets), earlier_buckets)

    def check(self) -> None:
        """Raise `Refused(NON_CANONICAL)` if the window's buckets or cached total are
        inconsistent.
        """
        hours = [hour for hour, _ in self.earlier]
        oldest_hour = self.hour - BUCKETS + 1
        is_ascending = hours == sorted(set(hours))
        is_in_window = not hours or oldest_hour <= hours[0] <= hours[-1] < self.hour
        if not (is_ascending and is_in_window):
            raise Refused(
                RejectReason.NON_CANONICAL,
                "invalid anti-money-laundering record: its hourly payment totals are not in "
                "ascending order of time or span more than 25 hours",
            )
        if self.earlier_minor != _saturated_sum(self.earlier):
            raise Refused(
                RejectReason.NON_CANONICAL,
                "invalid anti-money-laundering record: its rolling total does not match the "
                "sum of its hourly totals",
            )


def _saturated_sum(buckets: tuple[tuple[int, int], ...]) -> int:
    return min(AMOUNT_MINOR_MAX, sum(amount_minor for _, amount_minor in buckets))
