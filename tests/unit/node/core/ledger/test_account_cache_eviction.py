"""Regression test that an account evicted from the cache is reloaded with its latest value."""

import pytest

from tallystick.node.core.ledger import accounts
from tests.unit.node.core.replica_network import ReplicaNetwork


def test_account_evicted_mid_step_reloads_latest_value(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Several blocks become final in one step and touch more accounts than the cache holds.

    An account that one block changed may be evicted before a later block reads it, while the store
    still has its old balance.
    """
    monkeypatch.setattr(accounts, "HOT_ACCOUNTS_MAX", 1)
    monkeypatch.setattr(accounts, "RECENT_ACCOUNTS_MAX", 1)
    network = ReplicaNetwork()
    network.crash(3)
    network.submit_one(0, network.issue())
    for _ in range(4):
        network.submit_one(0, network.pay())
    network.start(3)
    network.run_until_idle()
    network.advance_time(3_000)
    assert network.get_node(3).halted is None
    assert len(set(network.heights())) == 1
    assert network.balance(3, 0) == network.balance(0, 0)
