"""Tests that the benchmark's generated books database answers queries like a real one."""

from pathlib import Path

import pytest

from benches import busy_books


def test_benchmark_fills_and_queries_small_database(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(busy_books, "CUSTOMERS", 100)
    metrics = busy_books.measure_busy_account(10_050, tmp_path)
    assert metrics.pop("payments") == 10_000
    assert metrics.keys() == {
        "first_page_ms",
        "months_statement_ms",
        "finds_nothing_ms",
        "memory_mb",
        "disk_mb_per_million",
    }
    assert all(value > 0 for value in metrics.values())
