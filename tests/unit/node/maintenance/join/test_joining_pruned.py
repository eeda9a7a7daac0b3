"""Tests for joining a network whose validators have pruned old blocks. The new node starts at their
pruning boundary, but does not take it on trust.
"""

import asyncio
from pathlib import Path

import pytest
from msgspec.structs import replace

from tallystick.network.wire.errors import OperationalError
from tallystick.network.wire.ids import NodeId
from tallystick.node.core.events import Forget
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.ledger.pruning_boundary import Horizon, first_of
from tallystick.node.core.messages import (
    BelowSnapshot,
    CatchUpMessage,
    HorizonResponse,
    OutlinesRequest,
)
from tallystick.node.maintenance.prune.archive import Archive
from tallystick.node.maintenance.prune.online_pruner import archiving
from tallystick.node.maintenance.verify.checked_reads import Damaged
from tallystick.node.maintenance.verify.findings import Depth
from tallystick.node.storage.memory_store import MemoryGuard, MemoryStore
from tests.unit.node.core.lab import Box, Lab
from tests.unit.node.core.test_epoch_change import Epochs, settled
from tests.unit.node.maintenance.join.joiners import (
    SAME,
    Dying,
    Members,
    Spoil,
    equals_executed,
    joined,
    joining,
    table,
)
from tests.unit.node.maintenance.prune.test_pruner import SHORT
from tests.unit.node.maintenance.stage import grown, looked, stored


def forget(lab: Lab, node: int, folder: Path) -> None:
    """Prune all eligible blocks on `node`."""
    box = lab.box(node)
    next_gone = archiving(box.store, lab.genesis, lambda: Archive(folder / str(node)), 0)
    while (gone := next_gone()) is not None:
        for pairs in gone.steps:
            lab.hear(node, Forget(pairs, gone.read_at))


@pytest.fixture(scope="module")
def lab(tmp_path_factory: pytest.TempPathFactory) -> Lab:
    lab = grown(SHORT)
    lab.pass_time(430_000)
    assert lab.answer(0, lab.pay(valid_until_ms=lab.now_ms + 5_000)).state == "final"
    for node in range(4):
        forget(lab, node, tmp_path_factory.mktemp("archives"))
    assert lab.core(0).ledger.first > 7
    return lab


def test_a_joined_ledger_is_a_members_without_transactions(lab: Lab) -> None:
    store, _ = joined(lab, Members(lab))
    rows, members = store.snapshot(), stored(lab)
    for letter in SAME:
        assert table(rows, letter) == table(members, letter), letter
    for key in (schema.HORIZON, schema.WINDOWS_FROM, schema.FINAL):
        assert rows[key] == members[key]
    assert looked(lab, rows, Depth.MERKLE).findings == ()
    assert (
        Ledger(lab.genesis, store).blocks.history.root() == lab.core(0).ledger.blocks.history.root()
    )


def test_a_false_horizon_is_named_and_another_members_is_taken(lab: Lab) -> None:
    honest = lab.core(0).ledger.blocks.horizon
    assert honest is not None
    lies = (
        replace(honest, peaks=bytes(len(honest.peaks))),
        replace(honest, peaks=honest.peaks[32:]),
        replace(honest, result=replace(honest.result, state_root=bytes(32))),
        replace(honest, header=replace(honest.header, time_ms=0)),
        replace(honest, header=replace(honest.header, epoch=1)),
    )
    for lie in lies:

        def lying(question: CatchUpMessage, answer: CatchUpMessage) -> CatchUpMessage:
            return replace(answer, horizon=lie) if isinstance(answer, HorizonResponse) else answer  # noqa: B023

        members = Members(lab, (0, 1, 2), _1=lying)
        store, attempt = joined(lab, members)
        assert set(attempt.dropped) == {1}
        assert looked(lab, store.snapshot(), Depth.MERKLE).findings == ()


def test_one_liar_cannot_make_a_ledger_begin_so_late_that_it_knows_too_few_ids(lab: Lab) -> None:
    """The malicious validator's pruning boundary is a real block, but no honest validator has
    pruned that far.
    """
    ledger = lab.core(0).ledger
    last = ledger.block(ledger.height - 1)
    assert last is not None
    late = Horizon(last.header, last.result, ledger.blocks.history.peaks(ledger.height))

    def lying(question: CatchUpMessage, answer: CatchUpMessage) -> CatchUpMessage:
        return replace(answer, horizon=late) if isinstance(answer, HorizonResponse) else answer

    store, _ = joined(lab, Members(lab, (0, 1, 2), _1=lying))
    assert first_of(store) == ledger.first < late.first
    with pytest.raises(OperationalError, match=r"validator 1: the snapshot starts .* too late"):
        joined(lab, Members(lab, (1,), _1=lying))


# -- a network that has grown --


@pytest.fixture(scope="module")
def seven() -> Lab:
    """Return a network that has grown from four validators (f = 1) to seven (f = 2)."""
    lab = Epochs(parameters=SHORT)
    joining = (4, 5, 6)
    for node in joining:
        lab.boxes[NodeId(node)] = Box(NodeId(node), MemoryStore(), MemoryGuard())
        lab.start(node)
    lab.settle()
    settled(lab, 0, lab.issue())
    settled(lab, 0, lab.change(joining=joining))
    lab.pass_time(3_000)
    for _ in range(4):
        settled(lab, 0, lab.pay())
    assert lab.core(0).ledger.members.faults == 2
    return lab


def too_late(lab: Lab) -> Spoil:
    """Return a malicious source that claims to have pruned all but the last block. Its boundary is
    a real block that every validator confirms.
    """
    ledger = lab.core(0).ledger
    last = ledger.block(ledger.height - 1)
    assert last is not None
    late = Horizon(last.header, last.result, ledger.blocks.history.peaks(ledger.height))
    steps = tuple(ledger.step_to(epoch + 1) for epoch in range(late.epoch))

    def lying(question: CatchUpMessage, answer: CatchUpMessage) -> CatchUpMessage:
        if isinstance(answer, HorizonResponse):
            return HorizonResponse(late, steps)
        below = isinstance(question, OutlinesRequest) and question.height == 1
        return BelowSnapshot(1, late.first) if below else answer

    return lying


@pytest.mark.parametrize("turn", range(7))
@pytest.mark.parametrize("here", [range(7), (0, 1, 2, 5, 6), (0, 5, 6)])
def test_as_many_liars_as_a_grown_network_bears_keep_nobody_out(
    seven: Lab, here: tuple[int, ...], turn: int
) -> None:
    """With fewer validators reachable, the malicious boundary is accepted at first, then discarded
    when the last block shows that it is too recent.
    """
    lie = too_late(seven)
    store, _ = joined(seven, Members(seven, tuple(here), _5=lie, _6=lie), turn)
    assert first_of(store) == 1
    equals_executed(seven, store)


def test_a_horizon_that_was_too_late_is_forgotten_whatever_moment_the_power_fails_at(
    seven: Lab, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("tallystick.node.maintenance.join.snapshot_import.ROWS_DELETED_AT_ONCE", 3)
    lie = too_late(seven)
    deaths = 0
    for writes in range(2, 60):
        store = Dying({}, writes)
        try:
            asyncio.run(joining(seven, store, Members(seven, (0, 5, 6), _5=lie, _6=lie)).run())
        except KeyboardInterrupt:
            deaths += 1
        again = MemoryStore(store.snapshot())
        asyncio.run(joining(seven, again, Members(seven, (0, 5, 6), _5=lie, _6=lie)).run())
        equals_executed(seven, again)
        if deaths < writes - 1:
            break
    assert deaths > 10


def test_who_only_says_that_old_blocks_are_gone_keeps_nobody_from_genesis() -> None:
    lab = grown(SHORT)

    def lying(question: CatchUpMessage, answer: CatchUpMessage) -> CatchUpMessage:
        below = isinstance(question, OutlinesRequest) and question.height == 1
        return BelowSnapshot(1, 3) if below else answer

    for turn in range(3):
        store, _ = joined(lab, Members(lab, m0=lying), turn)
        assert first_of(store) == 1


def test_who_is_overtaken_by_pruning_begins_anew(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("tallystick.node.core.sync.block_outlines.RUN_BLOCKS_MAX", 2)
    lab = grown(SHORT)
    lab.pass_time(430_000)

    def pruning(question: CatchUpMessage, answer: CatchUpMessage) -> CatchUpMessage:
        if isinstance(question, OutlinesRequest) and question.height == 3:
            for node in range(4):
                forget(lab, node, tmp_path)
        return answer

    with pytest.raises(Damaged, match="no longer have blocks below"):
        joined(lab, Members(lab, (0, 1, 2), _0=pruning, _1=pruning, _2=pruning))
    joined(lab, Members(lab))
