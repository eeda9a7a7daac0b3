"""Tests that fraud score attestations are used, expire and are removed under faults, and that the
model detects violations (I10).
"""

from collections import Counter

import pytest

from tallystick.contracts import fraud_score, holds
from tallystick.contracts.roles import get_role_holder
from tallystick.contracts.state import WorkingSet
from tallystick.network.proofs.hold_records import ATTESTED_RECORD, attestation_key
from tests.sim.failures import describe_failures
from tests.sim.plan import SCORING_FROM, Engine
from tests.sim.run import run_seed

CASES = {
    "said",
    "not approved",
    "read",
    "expired",
    "dropped",
    "waits for its score",
    "waits without a score",
    "another rule",
    "another service",
}
FULL_COVERAGE_OFFSET = 10
"""The offset of a Raft seed in the scoring range that covers every case."""


@pytest.mark.parametrize(
    ("engine", "numbers"),
    [
        ("raft", (FULL_COVERAGE_OFFSET,)),
        pytest.param("pbft", (0, 2, 4, 13, 14, 23), marks=pytest.mark.long),
        pytest.param("raft", (0, 14, 20, 27), marks=pytest.mark.long),
    ],
)
def test_seeds_cover_all_cases_and_keep_invariants(
    engine: Engine, numbers: tuple[int, ...]
) -> None:
    results = [run_seed(SCORING_FROM + number, engine=engine) for number in numbers]
    assert describe_failures(results, engine) == []
    assert sum((Counter(result.score_counts) for result in results), Counter[str]()).keys() == CASES


def read_score_ignoring_expiry(working: WorkingSet, payment: bytes) -> int | None:
    """A planted bug that treats an expired attestation as valid until it is removed."""
    service = get_role_holder(working, "score") or b""
    stored = working.record(attestation_key(service, payment))
    return None if stored is None else ATTESTED_RECORD.decode(stored).value


@pytest.mark.long(after=1)
@pytest.mark.parametrize(
    ("module", "name", "planted"),
    [
        (fraud_score, "network_score", read_score_ignoring_expiry),
        (fraud_score, "network_score", lambda *_: None),
        (holds, "ATTESTS", b"?"),
    ],
    ids=["counts for ever", "is never read", "is never dropped"],
)
def test_planted_attestation_bug_is_detected(
    monkeypatch: pytest.MonkeyPatch, module: object, name: str, planted: object
) -> None:
    monkeypatch.setattr(module, name, planted)
    violation = run_seed(SCORING_FROM + FULL_COVERAGE_OFFSET, engine="raft").violation
    assert violation is not None
    assert violation.invariant == "I10"
