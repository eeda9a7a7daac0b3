"""Deadline rules for transactions, in block time. All bounds are inclusive.

No other module computes deadlines. A transaction can be ordered only in a block with
`time <= valid_until <= time + max_validity`. A payment with `settle_by_ms` can settle only in a
block with `time <= settle_by`. An (account, id) stays reserved for `id_reservation_ms`. The block
time itself is validated in `tallystick.node.core`.
"""

from tallystick.network.wire.genesis import Parameters
from tallystick.network.wire.reason_codes import RejectReason

NO_SETTLE_BY = 0
"""The value of `settle_by_ms` for a payment without a settlement deadline."""

READY_MS_MAX = 3_600_000
"""The maximum lifetime of a validator's signed readiness for a protocol upgrade.

It is limited because the validator might later be downgraded to an older release.
"""


def get_valid_deadline_range(time_ms: int, max_validity_ms: int) -> tuple[int, int]:
    """Return the earliest and latest expiry time that a transaction may have to be included in a
    block with the given timestamp.
    """
    return time_ms, time_ms + max_validity_ms


def earliest_order_time_ms(valid_until_ms: int, max_validity_ms: int) -> int:
    """Return the earliest block time at which a transaction with this deadline can be ordered."""
    return valid_until_ms - max_validity_ms


def find_deadline_error(
    valid_until_ms: int, time_ms: int, max_validity_ms: int
) -> RejectReason | None:
    """Check a transaction's deadline against block time `time_ms`.

    Returns PAST_DEADLINE, TOO_FAR_DEADLINE, or None if the transaction can be ordered.
    """
    earliest_ms, latest_ms = get_valid_deadline_range(time_ms, max_validity_ms)
    if valid_until_ms < earliest_ms:
        return RejectReason.PAST_DEADLINE
    if valid_until_ms > latest_ms:
        return RejectReason.TOO_FAR_DEADLINE
    return None


def is_past_settle_by(settle_by_ms: int, time_ms: int) -> bool:
    """Return whether block time `time_ms` is past the payment's settlement deadline, if it has
    one.
    """
    return NO_SETTLE_BY != settle_by_ms < time_ms


def is_readiness_valid(until_ms: int, time_ms: int) -> bool:
    """Return whether a validator's statement that it is ready for a protocol upgrade is valid at
    block time `time_ms`. It must not have expired, nor expire too far in the future.
    """
    return time_ms <= until_ms <= time_ms + READY_MS_MAX


def id_reservation_ms(parameters: Parameters) -> int:
    """Return how many milliseconds must pass before an account can reuse a transaction id
    (idempotency key).

    The period starts at the block that used the id. The transaction's expiry window closes at most
    `max_validity + window` later. The id stays reserved for another `max_validity`. By then, every
    transaction signed with that id before the window closed has also expired.
    """
    return 2 * parameters.max_validity_ms + parameters.window_ms


def id_reuse_cutoff_ms(time_ms: int, parameters: Parameters) -> int:
    """Return the cutoff time for duplicate detection at block time `time_ms`. Transaction ids
    (idempotency keys) that were used before the cutoff can be reused.
    """
    return time_ms - id_reservation_ms(parameters)
