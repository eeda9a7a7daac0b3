"""The town's calendar and daily rhythms. Day 0 starts at local midnight; the town is at UTC-5."""

from tallystick.common.time_units import DAY_MS, HOUR_MS, MINUTE_MS
from tallystick.services.fraud.reference_month.draws import RandomSource

WARM_UP_DAYS = 60
TOTAL_DAYS = 90
START_MS = 1_738_299_600_000  # Friday, 2025-01-31 05:00 UTC
TEST_START_MS = START_MS + WARM_UP_DAYS * DAY_MS
END_MS = START_MS + TOTAL_DAYS * DAY_MS
MONTH_STARTS = (-30, 1, 29, 60)  # the first days of January to April


def _weighted_hours(*weights: int) -> tuple[int, ...]:
    """Repeat each local hour by its weight, so that a uniform choice follows the weights."""
    return tuple(hour for hour, weight in enumerate(weights) for _ in range(weight))


WAKING = _weighted_hours(
    3, 2, 1, 1, 1, 2, 4, 7, 10, 12, 13, 15, 18, 16, 14, 14, 15, 18, 19, 18, 15, 12, 8, 5
)
OFFICE = _weighted_hours(
    0, 0, 0, 0, 0, 0, 1, 2, 6, 10, 12, 11, 7, 9, 11, 11, 9, 5, 2, 1, 0, 0, 0, 0
)
LATE = _weighted_hours(8, 7, 6, 5, 4, 3, 2, 2, 2, 2, 3, 3, 4, 4, 5, 5, 6, 6, 7, 8, 9, 9, 9, 9)
BATCH = _weighted_hours(1, 2, 3, 3, 3, 3, 4, 3, 3, 2, 1, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0)


def random_time(rng: RandomSource, day: int, hours: tuple[int, ...] = WAKING) -> int:
    """Return a time on `day` that follows the given daily rhythm."""
    return START_MS + day * DAY_MS + rng.choice(hours) * HOUR_MS + int(rng.unit() * HOUR_MS)


def random_time_after(rng: RandomSource, time_ms: int, median_minutes: float) -> int:
    """Return a time after `time_ms`, with a long-tailed delay."""
    return time_ms + 1 + int(rng.log_normal(median_minutes, 1.0) * MINUTE_MS)


def day_index(time_ms: int) -> int:
    return (time_ms - START_MS) // DAY_MS


def nearest_business_day(day: int) -> int:
    """Move a Saturday to the preceding Friday and a Sunday to the following Monday."""
    return day + {1: -1, 2: 1}.get(day % 7, 0)


def monthly_days(day_of_month: int) -> list[int]:
    """Return the given day of each month; some fall outside the generated period."""
    return [start + day_of_month - 1 for start in MONTH_STARTS]
