"""Tests that each principal has an independent sliding-window rate limit, and that the limiter's
state is bounded.
"""

from contextlib import ExitStack

import pytest
from limits import RateLimitItemPerSecond
from limits.strategies import MovingWindowRateLimiter

from tallystick.network.wire.errors import Refused
from tallystick.network.wire.ids import ParticipantId
from tallystick.server import bounds
from tallystick.server.ratelimit.quotas import Quotas, RequestRules, WindowStore


class Seconds:
    def __init__(self) -> None:
        self.now = 1_000.0

    def __call__(self) -> float:
        return self.now


def test_the_window_moves_with_time_and_does_not_jump() -> None:
    clock = Seconds()
    limiter, item = MovingWindowRateLimiter(WindowStore(clock)), RateLimitItemPerSecond(3)
    clock.now = 1_000.9
    assert [limiter.hit(item, "a") for _ in range(4)] == [True, True, True, False]
    clock.now = 1_001.1  # a new clock second, but the same window
    assert not limiter.hit(item, "a")
    clock.now = 1_001.9
    assert limiter.hit(item, "a")


def test_a_request_that_does_not_fit_takes_nothing() -> None:
    quotas = Quotas(10, 100, 1_000, Seconds())
    quotas.take_transactions("a", None, 60)
    with pytest.raises(Refused, match="QUOTA_SPENT"):
        quotas.take_transactions("a", None, 41)
    quotas.take_transactions("a", None, 40)
    quotas.take_transactions("b", None, 100)


def test_more_than_the_whole_quota_in_one_request_never_fits() -> None:
    quotas = Quotas(10, 100, 1_000, Seconds())
    with pytest.raises(Refused, match="100 transactions per second"):
        quotas.take_transactions("a", None, 101)


def test_the_statistics_of_the_library_agree() -> None:
    clock = Seconds()
    limiter, item = MovingWindowRateLimiter(WindowStore(clock)), RateLimitItemPerSecond(5)
    limiter.hit(item, "a", cost=2)
    clock.now += 0.5
    limiter.hit(item, "a")
    assert limiter.get_window_stats(item, "a").remaining == 2
    clock.now += 0.6
    assert limiter.get_window_stats(item, "a").remaining == 4


def test_tracked_principals_are_bounded_and_the_longest_idle_is_forgotten() -> None:
    store = WindowStore(Seconds(), keys_max=2)
    for key in ("a", "b", "a", "c"):
        store.acquire_entry(key, 10, 1)
    assert [store.get_moving_window(key, 10, 1)[1] for key in ("a", "b", "c")] == [2, 0, 1]
    assert store.reset() == 2


def test_the_crowd_that_waits_is_bounded_in_all_and_for_each() -> None:
    quotas = Quotas(10, 10, 1_000, Seconds())
    share = bounds.WAITING_PER_PRINCIPAL_MAX
    with ExitStack() as all_:
        first = all_.enter_context(ExitStack())
        first.enter_context(quotas.waiting.of("a", 1))
        for _ in range(share - 1):
            all_.enter_context(quotas.waiting.of("a", 1))
        with pytest.raises(Refused, match="OVERLOADED"):
            all_.enter_context(quotas.waiting.of("a", 1))
        for number in range(bounds.WAITING_MAX - share):
            all_.enter_context(quotas.waiting.of(f"p{number}", 1))
        with pytest.raises(Refused, match="OVERLOADED"):
            all_.enter_context(quotas.waiting.of("z", 1))
        first.close()
        all_.enter_context(quotas.waiting.of("z", 1))


def test_principals_of_one_participant_share_its_quota_and_nobody_elses() -> None:
    quotas = Quotas(10, 100, 150, Seconds())
    one, other = ParticipantId(1), ParticipantId(2)
    quotas.take_transactions("a", one, 100)
    with pytest.raises(Refused, match=r"QUOTA_SPENT.*participant"):
        quotas.take_transactions("b", one, 51)
    quotas.take_transactions("c", one, 50)
    quotas.take_transactions("d", other, 100)
    quotas.take_transactions("e", None, 100)


def test_what_the_participants_quota_refuses_takes_nothing_of_the_principals() -> None:
    clock = Seconds()
    quotas, bank = Quotas(10, 100, 150, clock), ParticipantId(1)
    quotas.take_transactions("a", bank, 100)
    clock.now += 0.9
    with pytest.raises(Refused, match="participant"):
        quotas.take_transactions("b", bank, 51)
    clock.now += 0.2  # the usage of `a` has expired; a charge for the refusal of `b` would not have
    quotas.take_transactions("b", bank, 100)


def test_looks_have_a_bound_of_their_own_however_large_the_quota_is() -> None:
    clock = Seconds()
    quotas = Quotas(10, 1_000_000, 1_000_000, clock)
    quotas.take_transactions("a", None, 1_000_000)
    assert quotas.take_lookups("a", bounds.LOOKUPS_PER_S_MAX - 1) == bounds.LOOKUPS_PER_S_MAX - 1
    assert [quotas.take_lookups("a", 5) for _ in range(2)] == [1, 0]
    assert quotas.take_lookups("b", 5) == 5
    clock.now += 1.1
    assert quotas.take_lookups("a", 5) == 5


def test_of_a_request_that_never_fits_as_much_is_taken_as_is_left() -> None:
    quotas, bank = Quotas(10, 100, 150, Seconds()), ParticipantId(1)
    assert (quotas.request_max(None), quotas.request_max(bank)) == (100, 100)
    quotas.take_transactions("a", bank, 90)
    assert quotas.take_some("a", bank, 100) == 10
    assert quotas.take_some("b", bank, 100) == 50
    with pytest.raises(Refused, match="QUOTA_SPENT"):
        quotas.take_some("c", bank, 100)


def test_a_bank_and_a_route_have_limits_of_their_own() -> None:
    quotas = Quotas(10, 1, 1, Seconds(), rules=RequestRules(5, {"statement": 2}))
    bank = ParticipantId(2)
    for principal in ("till-1", "till-2", "till-3"):
        quotas.take_request(principal, bank, "history")
    quotas.take_request("till-1", bank, "statement")
    quotas.take_request("till-2", bank, "statement")
    with pytest.raises(Refused, match="The bank's quota is 5 requests per second"):
        quotas.take_request("till-3", bank, "history")
    for _ in range(2):
        quotas.take_request("regulator", None, "statement")
    with pytest.raises(Refused, match="The quota of statement is 2 requests per second"):
        quotas.take_request("regulator", None, "statement")
    quotas.take_request("other bank", ParticipantId(3), "statement")
