"""Tests that closed expiry windows are kept only on disk and in the state root, so they do not
accumulate in memory.
"""

from msgspec.structs import replace

from tallystick.network.proofs.expiry_windows import CLOSED_WINDOW, window_key, window_start
from tests.unit.node.core.lab import STEADY, Lab

BRISK = replace(STEADY, idle_block_ms=1_000, window_ms=1_000, max_validity_ms=2_000)


def test_a_closed_window_leaves_memory_and_is_still_found() -> None:
    lab = Lab(members=1, parameters=BRISK)
    lab.answer(0, lab.issue())
    ledger = lab.core(0).ledger
    kept, windows = [], []
    for _ in range(20):
        until_ms = lab.now_ms + 1_500
        assert lab.answer(0, lab.pay(amount_minor=1, valid_until_ms=until_ms)).state == "final"
        windows.append(window_key(window_start(until_ms, BRISK.window_ms)))
        lab.pass_time(1_000)
        kept.append(len(ledger.state.records.cached))
    assert max(kept[4:]) == max(kept[:4])
    closed = [ledger.state.record(key) for key in windows[:-4]]
    assert all(record is not None and CLOSED_WINDOW.decode(record).count == 1 for record in closed)
