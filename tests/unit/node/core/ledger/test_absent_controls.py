"""Tests that the filter of controls records saves database reads and never hides a record."""

from dataclasses import replace

from tallystick.contracts import first_state
from tallystick.network.proofs.control_records import CONTROLS, CONTROLS_RECORD, ControlsRecord
from tallystick.node.core.ledger.certified_state import CertifiedState
from tallystick.node.core.ledger.write_buffer import Rows
from tallystick.node.storage.memory_store import MemoryStore
from tests.unit.node.core.lab import Lab


class CountingRows(Rows):
    reads = 0

    def get(self, key: bytes) -> bytes | None:
        self.reads += 1
        return super().get(key)


def test_stored_controls_are_found_before_and_after_a_restart_and_others_cost_no_read() -> None:
    first = first_state(Lab(running=(0,)).core(0).ledger.genesis)
    stored = {
        CONTROLS + b"%d" % number: CONTROLS_RECORD.encode(ControlsRecord(incoming_total=number))
        for number in range(100)
    }
    rows = CountingRows(MemoryStore())
    running, restarted = (CertifiedState(rows, lambda: 0, 1_000) for _ in range(2))
    running.begin(replace(first, records={**first.records, **stored}))
    rows.store.write([rows.drain()])
    restarted.load_map()
    for state in (running, restarted):
        assert {key: state.record(key) for key in stored} == stored
        before = rows.reads
        assert [state.record(CONTROLS + b"other %d" % at) for at in range(100)] == [None] * 100
        assert rows.reads == before
