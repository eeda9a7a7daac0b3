"""Tests that the filter of controls records saves database reads and never hides a record."""

from dataclasses import replace

from tallystick.contracts.genesis_state import build_genesis_state
from tallystick.network.proofs.control_records import CONTROLS, CONTROLS_RECORD, ControlsRecord
from tallystick.node.core.ledger.certified_state import CertifiedState
from tallystick.node.core.ledger.write_buffer import WriteBuffer
from tallystick.node.storage.memory_store import MemoryStore
from tests.unit.node.core.replica_network import ReplicaNetwork


class CountingRows(WriteBuffer):
    reads = 0

    def get(self, key: bytes) -> bytes | None:
        self.reads += 1
        return super().get(key)


def test_controls_lookup_finds_stored_records_and_skips_absent_ones() -> None:
    initial_state = build_genesis_state(ReplicaNetwork(running=(0,)).get_replica(0).ledger.genesis)
    stored = {
        CONTROLS + b"%d" % number: CONTROLS_RECORD.encode(ControlsRecord(incoming_total=number))
        for number in range(100)
    }
    rows = CountingRows(MemoryStore())
    running, restarted = (CertifiedState(rows, lambda: 0, 1_000) for _ in range(2))
    running.initialize(replace(initial_state, records={**initial_state.records, **stored}))
    rows.store.write([rows.drain()])
    restarted.load_state_tree()
    for state in (running, restarted):
        assert {key: state.record(key) for key in stored} == stored
        reads_before = rows.reads
        assert [state.record(CONTROLS + b"other %d" % index) for index in range(100)] == [
            None
        ] * 100
        assert rows.reads == reads_before
