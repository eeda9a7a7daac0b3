"""What a sustained run has observed so far. It is saved as it grows, so it survives a crash."""

from pathlib import Path
from typing import Self

import msgspec

from tallystick.common.atomic_files import write_output

FIRST, FAILOVER, WARM_UP = "first sixth", "failover", "warm-up"
JOBS, QUIET, LAST = "jobs", "quiet", "last sixth"


class Sample(msgspec.Struct):
    """The totals at one time. A service that is down has no entries."""

    time_s: float
    """Like every time in a record, it is read from the monotonic clock."""
    settled: int
    idle_s: float
    """The time for which the average core was idle."""
    cpu_s: dict[str, float]
    memory_mb: dict[str, int]


class Period(msgspec.Struct):
    first: Sample
    last: Sample

    @property
    def seconds(self) -> float:
        return self.last.time_s - self.first.time_s

    @property
    def payments(self) -> int:
        return self.last.settled - self.first.settled

    @property
    def idle_share(self) -> float:
        return (self.last.idle_s - self.first.idle_s) / self.seconds


class InstantPayment(msgspec.Struct, array_like=True):
    sent_s: float
    duration_s: float
    """The time to its final status."""
    rejection: str
    """The reason code, or empty if it has settled."""


class RunRecord(msgspec.Struct):
    """A part that the run has not reached is empty or None."""

    customers: int
    minutes: float
    setup_s: float = 0
    peak_per_s: float | None = None
    per_s: float = 0
    periods: dict[str, Period] = {}
    samples: list[Sample] = []
    instant_payments: list[InstantPayment] = []
    job_durations_s: dict[str, float] = {}
    wal_bytes_each: int | None = None
    """The WAL of the books' server per payment, in the last sixth."""
    open_alerts: int | None = None
    case_page_cpu_ms: float | None = None
    case_payments: int = 0
    """The number of past payments of the case's customer."""
    differences_minor: dict[str, int] = {}
    """Each bank's balance on the ledger, minus the one that its hub expects."""
    errors: list[str] = []

    @classmethod
    def load(cls, file: Path) -> Self:
        return msgspec.json.decode(file.read_bytes(), type=cls)

    def save(self, file: Path) -> None:
        write_output(file, msgspec.json.encode(self))
