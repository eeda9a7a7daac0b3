"""The optimized counterparty counts equal those of a naive implementation."""

from hypothesis import given
from hypothesis import strategies as st

from tallystick.services.fraud.account_profile import (
    count_active_counterparties,
    count_new_counterparties,
    record_counterparty,
)


@given(
    st.lists(st.tuples(st.integers(0, 3), st.sampled_from([b"a", b"b", b"c", b"d"])), max_size=12),
    st.integers(-2, 20),
)
def test_counterparty_counts_match_naive_model(meetings, since_ms):
    counterparties, now_ms = {}, 0
    for delay_ms, account in meetings:
        now_ms += delay_ms
        record_counterparty(counterparties, account, now_ms)
    assert count_active_counterparties(counterparties, since_ms) == sum(
        last > since_ms for _, last in counterparties.values()
    )
    assert count_new_counterparties(counterparties, since_ms, 0) == sum(
        first > since_ms for first, _ in counterparties.values()
    )
