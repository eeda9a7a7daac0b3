"""Tests that a block with missing transactions is scanned once initially and again when the last
one arrives, not once per arrival.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from unittest.mock import patch

import pytest

from tallystick.network.wire.ids import BodyId, Link, NodeId
from tallystick.node.core.events import CheckedBody
from tallystick.node.core.mempool.pool import Mempool
from tallystick.node.core.proposals.validation import ASK_AFTER_MS, ASK_AGAIN_MS, ProposalValidator
from tests.unit.node.core.lab import Lab

LINK = Link(b"\x07" * 32)
IDS = [BodyId(bytes([each]) * 32) for each in range(5)]
"""The ids of five transactions that no node has."""


@dataclass
class Bench:
    judging: ProposalValidator
    peers: list[NodeId]
    looks: list[BodyId] = field(default_factory=list)
    """Every lookup in the mempool, which is empty."""

    def look(self, now_ms: int) -> None:
        assert self.judging._bodies(LINK, IDS, now_ms) is None


@pytest.fixture
def bench() -> Iterator[Bench]:
    lab = Lab()
    lab.answer(0, lab.issue())
    core = lab.core(1)
    made = Bench(ProposalValidator(core.ledger, core.pool), list(core.ledger.members.ids))

    def bodies(_: Mempool, body_ids: Iterable[BodyId]) -> list[CheckedBody]:
        made.looks.extend(body_ids)
        return []

    with patch.object(Mempool, "bodies", bodies):
        yield made


def test_the_pool_is_asked_again_only_when_the_last_body_has_come(bench: Bench) -> None:
    bench.look(1_000)
    assert bench.looks == IDS
    for body_id in IDS[:-1]:
        bench.judging.came([body_id])
        bench.look(1_001)
    assert bench.looks == IDS
    bench.judging.came(IDS[-1:])
    bench.look(1_002)
    assert bench.looks == IDS + IDS


def test_what_is_wanted_wakes_us_when_it_is_due_and_not_before(bench: Bench) -> None:
    bench.look(1_000)
    judging, peers, due_ms = bench.judging, bench.peers, 1_000 + ASK_AFTER_MS
    assert judging.deadline_ms == due_ms
    assert judging.wants(due_ms - 1, peers, lambda body_id: False) is None
    asked = judging.wants(due_ms, peers, lambda body_id: body_id == IDS[0])
    assert asked is not None
    assert asked[1] == tuple(IDS[1:])
    assert judging.deadline_ms == due_ms + ASK_AFTER_MS  # the deadline of the transaction in flight
    judging.came(IDS[:1])
    assert judging.wants(due_ms + ASK_AFTER_MS, peers, lambda body_id: False) is None
    assert judging.deadline_ms == due_ms + ASK_AGAIN_MS
    judging.came(IDS)
    assert judging.deadline_ms is None
