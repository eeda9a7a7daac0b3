"""Eviction order of `BoundedCache`."""

from tallystick.common.bounded_cache import BoundedCache


def filled() -> BoundedCache[str, int]:
    cache: BoundedCache[str, int] = BoundedCache(limit=2)
    cache.put("a", 1)
    cache.put("b", 2)
    return cache


def test_reading_or_overwriting_an_entry_does_not_delay_its_eviction() -> None:
    cache = filled()
    assert cache["a"] == 1
    assert cache.put("a", 5) == 5
    cache.put("c", 3)
    assert cache == {"b": 2, "c": 3}


def test_a_refreshed_entry_is_evicted_last() -> None:
    cache = filled()
    cache.put("a", 5, refresh=True)
    cache.put("c", 3)
    assert cache == {"a": 5, "c": 3}


def test_use_keeps_an_existing_value_and_evicts_the_least_recently_used() -> None:
    cache = filled()
    assert cache.use("a", 0) == 1
    assert cache.use("c", 0) == 0
    assert cache == {"a": 1, "c": 0}
