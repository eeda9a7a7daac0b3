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
from tallystick.node.maintenance.peer_client import answers
from tallystick.node.storage.memory_store import MemoryStore
from tests.unit.node.core.lab import Lab

SAME = (
    schema.ACCOUNT,
    schema.RECORD,
    schema.TAKEN,
    schema.REJECTED,
    schema.CONSUMED,
    schema.LINK,
    schema.EPOCH,
)
"""Tables that must be byte-identical in a joined ledger and a fully executed one."""

Spoil = Callable[[CatchUpMessage, CatchUpMessage], CatchUpMessage | None]
"""Maps (request, honest response) to a malicious validator's response."""


def honest(question: CatchUpMessage, answer: CatchUpMessage) -> CatchUpMessage | None:
    return answer


class Members:
    """A `fetching.SnapshotSources` that serves test ledgers with the real server code. Its clock
    advances only while the caller waits.
    """

    def __init__(self, lab: Lab, nodes: tuple[int, ...] = (0, 1, 2), **spoil: Spoil) -> None:
        self.lab = lab
        self.served = {NodeId(node): CatchUpServer() for node in nodes}
        self.spoil = {NodeId(int(name[1:])): lie for name, lie in spoil.items()}
        self.now_ms = lab.now_ms
        self.asked: list[tuple[NodeId, CatchUpMessage]] = []
        self.waited = 0

    async def members(self) -> list[NodeId]:
        return sorted(self.served)

    async def ask(self, peer: NodeId, question: CatchUpMessage) -> CatchUpMessage | None:
        self.asked.append((peer, question))
        self.now_ms += 150  # longer than any rate limit delay in these tests
        if peer not in self.served:
            return None
        ledger, step = self.lab.core(peer).ledger, Step()
        judging = ProposalValidator(ledger, Mempool(peer))
        self.served[peer].answer(question, NodeId(1000), ledger, judging, self.now_ms, step)
        (said,) = step.now
        answer = CATCH_UP_MESSAGE.decode(said.frame[1:])  # type: ignore[union-attr]
        spoilt = self.spoil.get(peer, honest)(question, answer)
        return spoilt if spoilt is not None and answers(question, spoilt) else None

    async def sleep(self, seconds: float) -> None:
        self.waited += 1
        self.now_ms += int(seconds * 1_000)


def joining(lab: Lab, store: MemoryStore, members: Members) -> SnapshotFetcher:
    return SnapshotFetcher(lab.genesis, store, members, verify=lab.keys.verify, sleep=members.sleep)


def joined(lab: Lab, members: Members, turn: int = 0) -> tuple[MemoryStore, SnapshotFetcher]:
    store = MemoryStore()
    attempt = joining(lab, store, members)
    attempt._turn = turn
    assert asyncio.run(attempt.run()) == lab.core(0).ledger.height
    return store, attempt


def table(rows: dict[bytes, bytes], letter: bytes) -> dict[bytes, bytes]:
    return {key: value for key, value in rows.items() if key.startswith(letter)}


def equals_executed(lab: Lab, store: MemoryStore) -> None:
    rows, executed = store.snapshot(), lab.box(0).store.snapshot()
    for letter in SAME:
        assert table(rows, letter) == table(executed, letter), letter
    assert rows[schema.FINAL] == executed[schema.FINAL]
    assert schema.JOINING not in rows
    assert Ledger(lab.genesis, store).state.root == lab.core(0).ledger.state.root


class Dying(MemoryStore):
    """A store that simulates a power failure at the n-th write."""

    def __init__(self, rows: dict[bytes, bytes], writes: int) -> None:
        super().__init__(rows)
        self._left = writes

    def write(self, batches: object) -> None:
        if not self._left:
            raise KeyboardInterrupt
        self._left -= 1
        super().write(batches)  # type: ignore[arg-type]
