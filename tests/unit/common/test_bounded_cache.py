"""Eviction order of `BoundedCache`."""

from tallystick.common.bounded_cache import BoundedCache


def build_full_cache() -> BoundedCache[str, int]:
    cache: BoundedCache[str, int] = BoundedCache(limit=2)
    cache.put("a", 1)
    cache.put("b", 2)
    return cache


def test_read_or_overwrite_does_not_delay_eviction() -> None:
    cache = build_full_cache()
    assert cache["a"] == 1
    assert cache.put("a", 5) == 5
    cache.put("c", 3)
    assert cache == {"b": 2, "c": 3}


def test_refreshed_entry_is_evicted_last() -> None:
    cache = build_full_cache()
    cache.put("a", 5, refresh=True)
    cache.put("c", 3)
    assert cache == {"a": 5, "c": 3}


def test_use_method_keeps_existing_value_and_evicts_least_recently_used() -> None:
    cache = build_full_cache()
    assert cache.get_or_put("a", 0) == 1
    assert cache.get_or_put("c", 0) == 0
    assert cache == {"a": 1, "c": 0}
