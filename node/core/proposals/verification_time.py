"""Measures how long this node takes to verify signatures, which is most of a payment's cost.

The time runs while any check is in progress, so it includes whatever else keeps the machine busy.
"""

from collections.abc import Iterable
from dataclasses import dataclass

from tallystick.node.core.events import BodyVerdict, CheckedBody


def _count_signatures(results: Iterable[BodyVerdict]) -> int:
    return sum([len(body.transaction.witnesses) for body in results if type(body) is CheckedBody])


@dataclass(slots=True)
class VerificationMeter:
    """The time and the number of signatures of the last few rounds' checks."""

    _verified_count: int = 0
    _final_count: int = 0
    _busy_ms: int = 0
    _busy_since_ms: int | None = None

    def record_activity(self, is_verifying: bool, now_ms: int) -> None:
        if self._busy_since_ms is not None:
            self._busy_ms += now_ms - self._busy_since_ms
        self._busy_since_ms = now_ms if is_verifying else None

    def record_verified(self, results: Iterable[BodyVerdict]) -> None:
        self._verified_count += _count_signatures(results)

    def record_final(self, bodies: Iterable[CheckedBody]) -> None:
        self._final_count += _count_signatures(bodies)

    def end_round(self) -> int:
        """Return the milliseconds spent on the transactions that became final in the round. The
        others do not count, or a leader could excuse itself with a flood.
        """
        final_count, self._final_count = self._final_count, 0
        spent_ms = self._busy_ms * final_count // max(1, final_count, self._verified_count)
        self._busy_ms = self._busy_ms * 3 // 4
        self._verified_count = self._verified_count * 3 // 4
        return spent_ms
