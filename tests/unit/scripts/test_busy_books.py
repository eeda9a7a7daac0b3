"""Tests that the benchmark's generated books database answers queries like a real one."""

from pathlib import Path

import pytest

from benches import busy_books


def test_a_small_one_is_filled_and_asked(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(busy_books, "CUSTOMERS", 100)
    found = busy_books.busy(10_050, tmp_path)
    assert found.pop("payments") == 10_000
    assert found.keys() == {"first_page_ms", "months_statement_ms", "finds_nothing_ms", "memory_mb", "disk_mb_per_million"}  # fmt: skip
    assert all(each > 0 for each in found.values())
