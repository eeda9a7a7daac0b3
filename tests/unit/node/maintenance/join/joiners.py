"""Helpers for join tests: honest and malicious validators that serve snapshots with the real server
code, and the joining node.
"""

import asyncio
from collections.abc import Callable

from tallystick.network.wire.ids import NodeId
from tallystick.node.core.effect_collector import Step
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.mempool.pool import Mempool
from tallystick.node.core.messages import (
    CATCH_UP_MESSAGE,
    CatchUpMessage,
)
from tallystick.node.core.proposals.validation import ProposalValidator
from tallystick.node.core.sync.block_server import CatchUpServer
from tallystick.node.maintenance.join.snapshot_download import SnapshotFetcher
from tallystick.node.maintenance.peer_client import is_response_to
from tallystick.node.storage.memory_store import MemoryStore
from tests.unit.node.core.replica_network import ReplicaNetwork

IDENTICAL_TABLES = (
    schema.ACCOUNT,
    schema.RECORD,
    schema.TAKEN,
    schema.REJECTED,
    schema.CONSUMED,
    schema.LINK,
    schema.EPOCH,
)
"""Tables that must be byte-identical in a joined ledger and a fully executed one."""

ResponseTamperer = Callable[[CatchUpMessage, CatchUpMessage], CatchUpMessage | None]
"""Maps (request, honest response) to a malicious validator's response."""


def keep_response(request: CatchUpMessage, response: CatchUpMessage) -> CatchUpMessage | None:
    return response


class FakeSnapshotSources:
    """A `ports.SnapshotSources` that serves test ledgers with the real server code. Its clock
    advances only while the caller waits.
    """

    def __init__(
        self,
        replicas: ReplicaNetwork,
        nodes: tuple[int, ...] = (0, 1, 2),
        **tamperers: ResponseTamperer,
    ) -> None:
        self.replicas = replicas
        self.servers = {NodeId(node): CatchUpServer() for node in nodes}
        self.tamperers = {NodeId(int(name[1:])): tamperer for name, tamperer in tamperers.items()}
        self.now_ms = replicas.now_ms
        self.requests: list[tuple[NodeId, CatchUpMessage]] = []
        self.waited = 0

    async def list_validators(self) -> list[NodeId]:
        return sorted(self.servers)

    async def ask(self, peer: NodeId, request: CatchUpMessage) -> CatchUpMessage | None:
        self.requests.append((peer, request))
        self.now_ms += 150  # longer than any rate limit delay in these tests
        if peer not in self.servers:
            return None
        ledger, step = self.replicas.get_replica(peer).ledger, Step()
        validator = ProposalValidator(ledger, Mempool(peer))
        self.servers[peer].handle_request(
            request, NodeId(1000), ledger, validator, self.now_ms, step
        )
        (outgoing,) = step.now
        response = CATCH_UP_MESSAGE.decode(outgoing.frame[1:])  # type: ignore[union-attr]
        tampered = self.tamperers.get(peer, keep_response)(request, response)
        return tampered if tampered is not None and is_response_to(request, tampered) else None

    async def sleep(self, seconds: float) -> None:
        self.waited += 1
        self.now_ms += int(seconds * 1_000)


def build_fetcher(
    replicas: ReplicaNetwork, store: MemoryStore, sources: FakeSnapshotSources
) -> SnapshotFetcher:
    return SnapshotFetcher(
        replicas.genesis,
        store,
        sources,
        verify=replicas.keys.verify,
        sleep=sources.sleep,
        clock_s=lambda: sources.now_ms / 1_000,
    )


def run_join(
    replicas: ReplicaNetwork, sources: FakeSnapshotSources, turn: int = 0
) -> tuple[MemoryStore, SnapshotFetcher]:
    store = MemoryStore()
    fetcher = build_fetcher(replicas, store, sources)
    fetcher._turn = turn
    assert asyncio.run(fetcher.run()) == replicas.get_replica(0).ledger.height
    return store, fetcher


def select_table(rows: dict[bytes, bytes], prefix: bytes) -> dict[bytes, bytes]:
    return {key: value for key, value in rows.items() if key.startswith(prefix)}


def assert_matches_executed_ledger(replicas: ReplicaNetwork, store: MemoryStore) -> None:
    rows, executed = store.snapshot(), replicas.get_node(0).store.snapshot()
    for prefix in IDENTICAL_TABLES:
        assert select_table(rows, prefix) == select_table(executed, prefix), prefix
    assert rows[schema.FINAL] == executed[schema.FINAL]
    assert schema.JOINING not in rows
    assert Ledger(replicas.genesis, store).state.root == replicas.get_replica(0).ledger.state.root


class FailingStore(MemoryStore):
    """A store that simulates a power failure at the n-th write."""

    def __init__(self, rows: dict[bytes, bytes], writes: int) -> None:
        super().__init__(rows)
        self._writes_left = writes

    def write(self, batches: object) -> None:
        if not self._writes_left:
            raise KeyboardInterrupt
        self._writes_left -= 1
        super().write(batches)  # type: ignore[arg-type]
