"""Regression test that an account evicted from the cache is reloaded with its latest value."""

import pytest

from tallystick.node.core.ledger import accounts
from tests.unit.node.core.lab import Lab


def test_an_account_forgotten_within_a_step_is_read_as_that_step_left_it(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Several blocks become final in one step and touch more accounts than the cache holds.

    An account that one block changed may be evicted before a later block reads it, while the store
    still has its old balance.
    """
    monkeypatch.setattr(accounts, "BUSY_MAX", 1)
    monkeypatch.setattr(accounts, "LATELY_MAX", 1)
    lab = Lab()
    lab.crash(3)
    lab.answer(0, lab.issue())
    for _ in range(4):
        lab.answer(0, lab.pay())
    lab.start(3)
    lab.settle()
    lab.pass_time(3_000)
    assert lab.box(3).halted is None
    assert len(set(lab.heights())) == 1
    assert lab.balance(3, 0) == lab.balance(0, 0)
