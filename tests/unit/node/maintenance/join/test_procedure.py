"""Tests that joining from a snapshot produces the same ledger as execution, apart from transaction
bodies, and that dishonest sources are reported and skipped.
"""

import asyncio
from pathlib import Path

import pytest
from msgspec import structs

from tallystick.common.errors import OperationalError
from tallystick.network.proofs.receipts import BUNDLE
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.frames import Channel, pack
from tallystick.network.wire.ids import NodeId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.node.core.effect_collector import Step
from tallystick.node.core.effects import CheckBodies, SendNow
from tallystick.node.core.events import BodiesChecked, CheckedBody, Event, PeerFrame, PeerUp, Tick
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.block_record import BLOCK_RECORD
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.mempool.admission import BodyChecker
from tallystick.node.core.mempool.pool import Mempool
from tallystick.node.core.messages import (
    CATCH_UP_MESSAGE,
    BelowSnapshot,
    BlocksRequest,
    CatchUpMessage,
    Outlines,
    OutlinesRequest,
    RetryLater,
    StateChunk,
    StateGone,
    StateRequest,
)
from tallystick.node.core.observer_replica import ObserverReplica
from tallystick.node.core.proposals.validation import ProposalValidator
from tallystick.node.core.sync.block_outlines import build_outline, has_all_transactions
from tallystick.node.core.sync.block_server import CatchUpServer, serve_block_range
from tallystick.node.core.sync.ledger_reader import LedgerReader
from tallystick.node.core.sync.snapshot_server import EARLY_MAX, IDLE_MS, STATES_MAX, SnapshotServer
from tallystick.node.maintenance.atomic_swap import find_unfinished_operation
from tallystick.node.maintenance.join.procedure import join
from tallystick.node.maintenance.join.snapshot_download import FAILURES_MAX
from tallystick.node.maintenance.join.snapshot_import import SnapshotBuilder
from tallystick.node.maintenance.peer_client import is_response_to
from tallystick.node.maintenance.repair.rebuild import LedgerRebuilder
from tallystick.node.maintenance.verify.findings import Depth
from tallystick.node.maintenance.verify.procedure import verify
from tallystick.node.storage.memory_store import MemoryStore
from tests.unit.node.core.replica_network import ReplicaNetwork
from tests.unit.node.maintenance.disk import write_database
from tests.unit.node.maintenance.join.joiners import (
    FailingStore,
    FakeSnapshotSources,
    assert_matches_executed_ledger,
    build_fetcher,
    run_join,
    select_table,
)
from tests.unit.node.maintenance.sample_ledgers import (
    FakePeer,
    build_populated_cluster,
    verify_rows,
)


@pytest.fixture(scope="module")
def replicas() -> ReplicaNetwork:
    return build_populated_cluster()


def test_joined_ledger_matches_executed_ledger_except_for_transactions(
    replicas: ReplicaNetwork,
) -> None:
    sources = FakeSnapshotSources(replicas)
    store, attempt = run_join(replicas, sources)
    assert_matches_executed_ledger(replicas, store)
    assert attempt.dropped_peers == {}
    assert (
        len({peer for peer, request in sources.requests if isinstance(request, OutlinesRequest)})
        == 3
    )
    report = verify_rows(replicas, store.snapshot(), Depth.MERKLE)
    assert report.findings == ()
    assert report.whole_from == report.height + 1
    height = replicas.get_replica(0).ledger.height
    records = [
        BLOCK_RECORD.decode(store.get(schema.height_key(schema.BLOCK, block_height)) or b"")
        for block_height in range(1, height + 1)
    ]
    stored_bodies = [raw for record in records for raw in record.bodies if raw]
    assert len(stored_bodies) == len(select_table(store.snapshot(), schema.REJECTED)) == 1


def test_joined_node_serves_same_block_outlines(replicas: ReplicaNetwork) -> None:
    store, _ = run_join(replicas, FakeSnapshotSources(replicas))
    joined_ledger, executed = Ledger(replicas.genesis, store), replicas.get_replica(0).ledger
    for height in range(1, executed.height + 1):
        executed_block, joined_block = executed.block(height), joined_ledger.block(height)
        assert executed_block is not None
        assert joined_block is not None
        assert build_outline(joined_block) == build_outline(executed_block)
        assert has_all_transactions(executed_block)


def test_joined_node_catches_up_to_same_state() -> None:
    """Expiry windows close during the test, so the snapshot must contain everything that closing
    needs.
    """
    network = build_populated_cluster()
    store, _ = run_join(network, FakeSnapshotSources(network))
    joined_height = network.get_replica(0).ledger.height
    for _ in range(8):
        network.advance_time(61_000)
        network.submit_one(0, network.pay())
        network.submit_one(1, network.pay(2, 1, 500_000))
    height = network.get_replica(0).ledger.height
    rebuilder = LedgerRebuilder(
        network.genesis, None, store, FakePeer(network).request_blocks, network.keys.verify
    )
    ledger = asyncio.run(rebuilder.run(height))
    assert rebuilder.fetched_heights == set(range(joined_height + 1, height + 1))
    assert ledger.state.root == network.get_replica(0).ledger.state.root
    assert_matches_executed_ledger(network, store)
    report = verify_rows(network, store.snapshot(), Depth.MERKLE)
    assert report.findings == ()
    assert report.whole_from == joined_height + 1


# -- crashes --


def test_join_resumes_after_power_failure_at_any_write(
    replicas: ReplicaNetwork, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("tallystick.network.wire.bounds.STATE_CHUNK_BYTES", 200)
    writes = 0
    while True:
        sources = FakeSnapshotSources(replicas)
        crashing_store = FailingStore({}, writes)
        try:
            asyncio.run(build_fetcher(replicas, crashing_store, sources).run())
            break
        except KeyboardInterrupt:
            durable_rows = crashing_store.snapshot()
            assert (schema.FINAL in durable_rows) == (
                schema.JOINING not in durable_rows
            ) or not durable_rows
            store = MemoryStore(durable_rows)
            height = SnapshotBuilder(replicas.genesis, store, replicas.keys.verify).height
            request_count = len(sources.requests)
            asyncio.run(build_fetcher(replicas, store, sources).run())
            assert_matches_executed_ledger(replicas, store)
            repeated_requests = [
                request
                for _, request in sources.requests[request_count:]
                if isinstance(request, OutlinesRequest)
            ]
            assert (
                not repeated_requests
                or min(request.height for request in repeated_requests) == height + 1
            )
        writes += 1
    assert writes > 8


def test_snapshot_is_requested_again_after_source_discards_it(replicas: ReplicaNetwork) -> None:
    sources = FakeSnapshotSources(replicas, (0,))
    released_count = 0

    def release_state(request: CatchUpMessage, response: CatchUpMessage) -> CatchUpMessage:
        nonlocal released_count
        if isinstance(request, StateRequest) and request.number == 1 and released_count < 3:
            released_count += 1
            return StateGone(request.height)
        return response

    sources.tamperers[NodeId(0)] = release_state
    store, attempt = run_join(replicas, sources)
    assert_matches_executed_ledger(replicas, store)
    assert attempt.dropped_peers == {}
    assert released_count == 3


@pytest.mark.parametrize("source", [0, 1])
def test_state_download_resumes_where_it_stopped(
    replicas: ReplicaNetwork, source: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("tallystick.network.wire.bounds.STATE_CHUNK_BYTES", 200)
    sources = FakeSnapshotSources(replicas, (source,))
    crashing_store = FailingStore({}, 6)
    with pytest.raises(KeyboardInterrupt):
        asyncio.run(build_fetcher(replicas, crashing_store, sources).run())
    store = MemoryStore(crashing_store.snapshot())
    download = SnapshotBuilder(
        replicas.genesis, store, replicas.keys.verify
    ).state_download_progress
    assert download is not None
    request_count = len(sources.requests)
    asyncio.run(build_fetcher(replicas, store, sources).run())
    assert sources.requests[request_count] == (NodeId(source), StateRequest(*download[1:]))
    assert_matches_executed_ledger(replicas, store)


def test_power_failure_while_discarding_state_does_not_penalize_source(
    replicas: ReplicaNetwork, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Some rows of the discarded state are already deleted. Resuming with the rest would wrongly
    blame the source.
    """
    monkeypatch.setattr("tallystick.network.wire.bounds.STATE_CHUNK_BYTES", 200)
    monkeypatch.setattr("tallystick.node.maintenance.join.snapshot_import.DELETE_BATCH_ROWS", 2)
    sources = FakeSnapshotSources(replicas, (0,))
    partial_store = FailingStore({}, 8)
    with pytest.raises(KeyboardInterrupt):
        asyncio.run(build_fetcher(replicas, partial_store, sources).run())
    for writes in range(1, 5):
        crashing_store = FailingStore(partial_store.snapshot(), writes)
        with pytest.raises(KeyboardInterrupt):
            SnapshotBuilder(replicas.genesis, crashing_store, replicas.keys.verify).discard_state()
        store = MemoryStore(crashing_store.snapshot())
        attempt = build_fetcher(replicas, store, sources)
        asyncio.run(attempt.run())
        assert attempt.dropped_peers == {}
        assert_matches_executed_ledger(replicas, store)


# -- serving --


def test_joining_nodes_share_one_read_budget(replicas: ReplicaNetwork) -> None:
    ledger, snapshots, at_ms = replicas.get_replica(0).ledger, SnapshotServer(), replicas.now_ms
    request = OutlinesRequest(1, 2**62)
    assert isinstance(snapshots.handle_request(request, NodeId(1), ledger, at_ms, 2**20), Outlines)
    retry = snapshots.handle_request(request, NodeId(2), ledger, at_ms, 2**20)
    assert isinstance(retry, RetryLater)
    assert retry.wait_ms >= 1
    later_ms = at_ms + retry.wait_ms
    assert isinstance(
        snapshots.handle_request(request, NodeId(2), ledger, later_ms, 2**20), Outlines
    )


def test_frequent_requester_gets_no_larger_share_of_read_budget(
    replicas: ReplicaNetwork, monkeypatch: pytest.MonkeyPatch
) -> None:
    """One peer sends a request every 1 ms and the other every 20 ms. They get equal shares, and
    together no more than a single peer would.
    """
    monkeypatch.setattr("tallystick.node.core.sync.snapshot_server.READ_BYTES_PER_MS", 16)
    ledger, snapshots, request = (
        replicas.get_replica(0).ledger,
        SnapshotServer(),
        OutlinesRequest(1, 2**62),
    )
    served = {NodeId(1): 0, NodeId(2): 0}
    for at_ms in range(replicas.now_ms, replicas.now_ms + 20_000):
        for peer, every_ms in ((NodeId(1), 1), (NodeId(2), 20)):
            if at_ms % every_ms == 0:
                response = snapshots.handle_request(request, peer, ledger, at_ms, 2**20)
                served[peer] += isinstance(response, Outlines)
    assert min(served.values()) > 50
    assert max(served.values()) <= 1.5 * min(served.values())


def test_large_rows_cost_less_budget_than_small_rows(replicas: ReplicaNetwork) -> None:
    """Read cost depends mostly on the row count. A window with many payments is served four times
    as fast as the same number of bytes of accounts.
    """
    waits = []
    for row_bytes in (100, 22_000):
        store = MemoryStore()
        store.write([dict(replicas.get_replica(0).ledger.store.scan(b""))])
        rows = 400_000 // row_bytes
        store.write(
            [{schema.window_row_key(2**40, index): bytes(row_bytes) for index in range(rows)}]
        )
        ledger, snapshots, at_ms = (
            Ledger(replicas.genesis, store),
            SnapshotServer(),
            replicas.now_ms,
        )
        for number in range(4):
            height = ledger.height if number else 0
            at_ms += 1_000
            chunk = snapshots.handle_request(
                StateRequest(height, number), NodeId(1), ledger, at_ms, 0
            )
            assert isinstance(chunk, StateChunk)
        retry = snapshots.handle_request(
            StateRequest(ledger.height, 4), NodeId(1), ledger, at_ms, 0
        )
        assert isinstance(retry, RetryLater)
        waits.append(retry.wait_ms)
    assert waits[0] > 3 * waits[1]


def test_peer_that_ignores_retry_delay_gets_no_response(replicas: ReplicaNetwork) -> None:
    ledger, snapshots, request = (
        replicas.get_replica(0).ledger,
        SnapshotServer(),
        StateRequest(0, 0),
    )
    responses = [
        snapshots.handle_request(request, NodeId(1), ledger, replicas.now_ms, 0)
        for _ in range(EARLY_MAX + 9)
    ]
    assert isinstance(responses[0], StateChunk)
    assert all(isinstance(retry, RetryLater) for retry in responses[1 : EARLY_MAX + 1])
    assert responses[EARLY_MAX + 1 :] == [None] * 8
    later_response = snapshots.handle_request(
        request, NodeId(1), ledger, replicas.now_ms + 1_000, 0
    )
    assert isinstance(later_response, StateChunk)
    step = Step()
    server, validator = CatchUpServer(), ProposalValidator(ledger, Mempool(NodeId(0)))
    for _ in range(EARLY_MAX + 2):
        server.handle_request(request, NodeId(1), ledger, validator, replicas.now_ms, step)
    assert [event.name for event in step.trace_events] == ["peer-asks-too-much"]


def test_served_snapshots_are_limited_and_expire(replicas: ReplicaNetwork) -> None:
    ledger, snapshots, at_ms = replicas.get_replica(0).ledger, SnapshotServer(), replicas.now_ms

    def request_state(height: int, number: int, peer: int) -> CatchUpMessage | None:
        nonlocal at_ms
        at_ms += 500
        return snapshots.handle_request(
            StateRequest(height, number), NodeId(peer), ledger, at_ms, 0
        )

    for peer in range(STATES_MAX):
        for _ in range(3):
            assert isinstance(request_state(0, 0, peer), StateChunk)
    assert isinstance(request_state(0, 0, 99), RetryLater)
    assert isinstance(request_state(ledger.height, 1, 99), StateGone)
    first = request_state(ledger.height, 1, 0)
    assert isinstance(first, StateChunk)
    assert request_state(ledger.height, 1, 0) is first
    assert isinstance(request_state(ledger.height, 7, 0), StateGone)
    snapshots.close_idle_snapshots(at_ms + IDLE_MS + 1)
    assert isinstance(request_state(ledger.height, 1, 0), StateGone)


def test_snapshot_stays_fixed_while_payments_settle() -> None:
    network = build_populated_cluster()
    sources = FakeSnapshotSources(network, (0,))
    height, root = network.get_replica(0).ledger.height, network.get_replica(0).ledger.state.root
    chunks = 0

    def pay_during_download(request: CatchUpMessage, response: CatchUpMessage) -> CatchUpMessage:
        nonlocal chunks
        if isinstance(response, StateChunk) and chunks < 5:
            chunks += 1
            network.submit_one(1, network.pay())
        return response

    sources.tamperers[NodeId(0)] = pay_during_download
    store = MemoryStore()
    assert asyncio.run(build_fetcher(network, store, sources).run()) == height
    assert Ledger(network.genesis, store).state.root == root
    assert network.get_replica(0).ledger.height > height


def test_snapshot_excludes_non_final_blocks() -> None:
    network = build_populated_cluster()
    ledger = network.get_replica(0).ledger
    payment = BodyChecker(network.genesis).check(network.pay())
    assert isinstance(payment, CheckedBody)
    pending_block = ledger.execute(
        ledger.link, ledger.time_ms + 5, network.get_node(0).node, [payment]
    )
    assert pending_block.result.state_root != ledger.state.root
    store, _ = run_join(network, FakeSnapshotSources(network, (0,)))
    assert_matches_executed_ledger(network, store)


# -- data below the snapshot --


def test_reading_blocks_before_snapshot_gives_below_snapshot_error(
    replicas: ReplicaNetwork,
) -> None:
    store, _ = run_join(replicas, FakeSnapshotSources(replicas))
    ledger, executed = Ledger(replicas.genesis, store), replicas.get_replica(0).reader
    reader = LedgerReader(ledger)
    for height in range(1, ledger.height + 1):
        view = reader.block(height)
        assert view is not None
        full_view = executed.block(height)
        assert full_view is not None
        assert view.body_ids == full_view.body_ids
    key = next(store.scan(schema.TAKEN))[0][1:]
    position = reader.locate(key[:20], key[20:])
    assert position is not None
    with pytest.raises(Refused) as exc_info:
        reader.receipt(position.height, position.index)
    assert exc_info.value.reason is RejectReason.BELOW_SNAPSHOT
    assert exc_info.value.facts == {"height": position.height, "whole_from": ledger.height + 1}
    bundles = [
        source_reader.build_bundle(position.height, [position.index])
        for source_reader in (reader, executed)
    ]
    # a client that has the transaction can still get its receipt, without the AML findings
    joined_bundle, executed_bundle = map(BUNDLE.decode, bundles)
    (executed_item,) = executed_bundle.items
    assert joined_bundle.items == (structs.replace(executed_item, findings=None),)
    assert joined_bundle.block.header == executed_bundle.block.header
    response = serve_block_range(ledger, 1)
    assert response == BelowSnapshot(1, ledger.height + 1)
    assert is_response_to(BlocksRequest(1), response)
    with pytest.raises(OperationalError, match=r"BELOW_SNAPSHOT.*Use --depth merkle"):
        verify(store, replicas.genesis, Depth.EXECUTE, check_vote=replicas.keys.verify)


def test_follower_skips_peer_that_joined_from_snapshot(replicas: ReplicaNetwork) -> None:
    store, _ = run_join(replicas, FakeSnapshotSources(replicas))
    ledgers = {
        NodeId(0): Ledger(replicas.genesis, store),
        NodeId(1): replicas.get_replica(1).ledger,
    }
    follower = ObserverReplica(
        NodeId(1000), replicas.genesis, MemoryStore(), 0, replicas.keys.verify
    )
    events: list[Event] = [PeerUp(peer) for peer in ledgers]
    queried_peers, now_ms = set(), 0
    while follower.ledger.height < ledgers[NodeId(1)].height:
        now_ms += 100
        assert now_ms < 20_000
        for effect in follower.handle(events.pop(0) if events else Tick(), now_ms).immediate:
            if isinstance(effect, CheckBodies):
                verdicts = tuple([replicas.bodies.check(raw) for raw in effect.bodies])
                events.append(BodiesChecked(effect.token, verdicts))
            elif isinstance(effect, SendNow) and effect.to is not None:
                request = CATCH_UP_MESSAGE.decode(effect.frame[1:])
                assert isinstance(request, BlocksRequest)
                response = CATCH_UP_MESSAGE.encode(
                    serve_block_range(ledgers[effect.to], request.height)
                )
                events.append(PeerFrame(effect.to, pack(Channel.CATCH_UP, response)))
                queried_peers.add(effect.to)
    assert queried_peers == set(ledgers)


def test_validator_that_has_signed_cannot_join(replicas: ReplicaNetwork, tmp_path: Path) -> None:
    with pytest.raises(OperationalError, match="spare id"):
        asyncio.run(join(tmp_path, replicas.genesis, FakeSnapshotSources(replicas), signed=True))


def test_damaged_partial_join_is_discarded(replicas: ReplicaNetwork, tmp_path: Path) -> None:
    for rows in ({schema.JOINING: b"\x90"}, {schema.JOINING: b""}):
        folder = tmp_path / str(len(list(tmp_path.iterdir())))
        write_database(folder / "join", rows)
        sources = FakeSnapshotSources(replicas)
        with pytest.raises(OperationalError, match="discarded: run the command again"):
            asyncio.run(join(folder, replicas.genesis, sources, check_vote=replicas.keys.verify))
        result = asyncio.run(
            join(folder, replicas.genesis, sources, check_vote=replicas.keys.verify)
        )
        assert result is not None
        assert result.height == replicas.get_replica(0).ledger.height


def test_join_of_empty_network_starts_at_genesis(tmp_path: Path) -> None:
    network = ReplicaNetwork(running=(0,))
    assert network.get_replica(0).ledger.height == 0
    assert asyncio.run(join(tmp_path, network.genesis, FakeSnapshotSources(network, (0,)))) is None
    assert find_unfinished_operation(tmp_path) is None


def test_join_without_sources_fails_and_saves_progress(replicas: ReplicaNetwork) -> None:
    no_sources = FakeSnapshotSources(replicas, ())
    with pytest.raises(OperationalError, match="Progress has been saved"):
        asyncio.run(build_fetcher(replicas, MemoryStore(), no_sources).run())
    assert FAILURES_MAX > 1
