"""Tests that closed expiry windows are kept only on disk and in the state root, so they do not
accumulate in memory.
"""

from msgspec.structs import replace

from tallystick.network.proofs.expiry_windows import CLOSED_WINDOW, window_key, window_start
from tests.unit.node.core.replica_network import STEADY, ReplicaNetwork

SHORT_WINDOWS = replace(STEADY, idle_block_ms=1_000, window_ms=1_000, max_validity_ms=2_000)


def test_closed_window_is_evicted_but_still_readable() -> None:
    network = ReplicaNetwork(members=1, parameters=SHORT_WINDOWS)
    network.submit_one(0, network.issue())
    ledger = network.get_replica(0).ledger
    cache_sizes, windows = [], []
    for _ in range(20):
        until_ms = network.now_ms + 1_500
        assert (
            network.submit_one(0, network.pay(amount_minor=1, valid_until_ms=until_ms)).state
            == "final"
        )
        windows.append(window_key(window_start(until_ms, SHORT_WINDOWS.window_ms)))
        network.advance_time(1_000)
        cache_sizes.append(len(ledger.state.records.cached))
    assert max(cache_sizes[4:]) == max(cache_sizes[:4])
    closed = [ledger.state.record(key) for key in windows[:-4]]
    assert all(record is not None and CLOSED_WINDOW.decode(record).count == 1 for record in closed)
