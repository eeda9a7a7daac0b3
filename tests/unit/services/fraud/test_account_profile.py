"""The optimized counterparty counts equal those of a naive implementation."""

from hypothesis import given
from hypothesis import strategies as st

from tallystick.services.fraud.account_profile import (
    counterparties_since,
    new_counterparties_since,
    record_counterparty,
)


@given(
    st.lists(st.tuples(st.integers(0, 3), st.sampled_from([b"a", b"b", b"c", b"d"])), max_size=12),
    st.integers(-2, 20),
)
def test_those_met_and_those_met_anew_are_counted_as_one_by_one(meetings, since_ms):
    known, now_ms = {}, 0
    for later_ms, account in meetings:
        now_ms += later_ms
        record_counterparty(known, account, now_ms)
    assert counterparties_since(known, since_ms) == sum(
        last > since_ms for _, last in known.values()
    )
    assert new_counterparties_since(known, since_ms, 0) == sum(
        first > since_ms for first, _ in known.values()
    )
