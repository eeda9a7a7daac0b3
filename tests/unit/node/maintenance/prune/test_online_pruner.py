"""Tests for pruning on a running node. Pruning goes through the node's core and its single writer,
survives power failures and does not interrupt settlement.
"""

import asyncio
import threading
import time
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from tallystick.consensus.pbft.messages import Decided
from tallystick.network.wire.bounds import PIPELINE_MAX
from tallystick.network.wire.errors import OperationalError
from tallystick.network.wire.genesis import Parameters
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Transfer
from tallystick.node.core.effects import Answer
from tallystick.node.core.events import Forget
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.pruning_boundary import first_of
from tallystick.node.core.ports import Pairs
from tallystick.node.maintenance.prune import online_pruner, pruner
from tallystick.node.maintenance.prune.archive import Archive
from tallystick.node.maintenance.prune.online_pruner import PendingDeletions, Pruner, archiving
from tallystick.node.maintenance.prune.pruner import next_prunable_range, prune
from tallystick.node.maintenance.prune.unarchive import restore_blocks
from tallystick.node.maintenance.verify.findings import Depth
from tallystick.node.storage.memory_store import MemoryStore
from tests.security.real_node import RealNetwork
from tests.unit.node.core.lab import STEADY, Lab
from tests.unit.node.maintenance.stage import grown, looked, stored

SHORT = replace(STEADY, max_validity_ms=70_000)


@pytest.fixture(autouse=True)
def small_files(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pruner, "SEGMENT_BYTES", 2_000)
    monkeypatch.setattr(pruner, "STEP_ROWS", 5)


@pytest.fixture
def lab() -> Lab:
    """Return a network with payments whose ids have become reusable."""
    lab = grown(SHORT)
    lab.pass_time(430_000)
    return lab


def settled_long_ago() -> tuple[Lab, Transfer]:
    """Return a network and a settled payment whose id has become reusable."""
    lab = grown(SHORT)
    first = lab.transfer(valid_until_ms=lab.now_ms + 5_000)
    assert lab.answer(0, lab.sign(first, 0)).state == "final"
    lab.pass_time(430_000)
    return lab, first


def step(lab: Lab, node: int, archive: Archive) -> bool:
    """Run one iteration of `Pruner`."""
    may_be_retaken = lab.core(node).ledger.state.ids.may_be_retaken
    gone = archiving(lab.box(node).store, lab.genesis, lambda: archive, 0, may_be_retaken)()
    if gone is None:
        return False
    for pairs in gone.steps:
        lab.hear(node, Forget(pairs, gone.read_at))
    return True


def pay(lab: Lab, node: int) -> Answer:
    return lab.answer(node, lab.pay(valid_until_ms=lab.now_ms + 5_000))


def test_it_leaves_what_the_command_leaves_and_the_network_settles_on(
    lab: Lab, tmp_path: Path
) -> None:
    offline = MemoryStore(stored(lab))
    prune(offline, lab.genesis, Archive(tmp_path / "offline"))
    online = Archive(tmp_path / "online")
    pieces = 0
    while step(lab, 0, online):
        pieces += 1
        if pieces == 2:
            assert pay(lab, 1).state == "final"
    assert pieces > 2
    assert lab.core(0).ledger.first >= first_of(offline) > 7
    assert pay(lab, 0).state == "final"
    assert len(set(lab.heights())) == 1
    assert looked(lab, stored(lab), Depth.MERKLE).findings == ()
    restore_blocks(lab.box(0).store, lab.genesis, online, check_vote=lab.keys.verify)
    assert stored(lab).keys() >= stored(lab, 1).keys() - {schema.ENGINE, schema.GUARD}
    assert looked(lab, stored(lab), Depth.EXECUTE).findings == ()


def test_a_payment_of_long_ago_that_is_handed_in_again_is_not_said_to_be_merely_late(
    lab: Lab, tmp_path: Path
) -> None:
    """The id is reusable, so a client that is told "past its deadline" might sign the payment again
    and pay twice.
    """
    old = lab.core(1).reader.receipt(2, 0).transaction
    while step(lab, 0, Archive(tmp_path)):
        pass
    assert lab.answer(0, old).reason is RejectReason.BELOW_SNAPSHOT
    assert lab.answer(1, old).state == "final"
    never_sent = lab.pay(valid_until_ms=lab.now_ms - 1)
    assert lab.answer(0, never_sent).reason is RejectReason.PAST_DEADLINE


def test_a_power_cut_before_the_disk_had_it_begins_the_same_piece_again(
    lab: Lab, tmp_path: Path
) -> None:
    archive, box = Archive(tmp_path), lab.box(3)
    before = box.store.snapshot()
    box.held = []
    assert step(lab, 3, archive)
    assert first_of(box.store) > first_of(MemoryStore(before)) == 1
    lab.crash(3)
    assert box.store.snapshot() == before
    box.held = None
    lab.start(3)
    lab.settle()
    while step(lab, 3, archive):
        pass
    assert pay(lab, 0).state == "final"
    assert len(set(lab.heights())) == 1
    restore_blocks(box.store, lab.genesis, archive, check_vote=lab.keys.verify)
    assert looked(lab, stored(lab, 3), Depth.EXECUTE).findings == ()


def test_ids_are_looked_up_only_where_somebody_may_have_taken_them_again(lab: Lab) -> None:
    """A process that has seen every block since the ids became reusable can skip one disk read per
    payment.
    """
    ledger, store = lab.core(0).ledger, MemoryStore(stored(lab))
    block = ledger.block(1)
    assert block is not None
    assert not ledger.state.ids.may_be_retaken(block.header.time_ms)
    quick = next_prunable_range(store, lab.genesis, 0, ledger.state.ids.may_be_retaken)
    assert quick is not None
    assert any(key.startswith(schema.TAKEN) for pairs in quick.steps for key in pairs)
    assert quick == next_prunable_range(store, lab.genesis)
    lab.crash(0)
    lab.start(0)
    assert lab.core(0).ledger.state.ids.may_be_retaken(block.header.time_ms)


def test_an_id_that_is_taken_again_while_its_first_block_leaves_stays_taken(tmp_path: Path) -> None:
    lab, first = settled_long_ago()
    pieces = []
    reading = MemoryStore(stored(lab))
    while (piece := next_prunable_range(reading, lab.genesis)) is not None:
        pieces.append(piece)
        reading.write(piece.steps)
    again = replace(first, valid_until_ms=lab.now_ms + 5_000)
    assert lab.answer(1, lab.sign(again, 0)).state == "final"
    assert all(lab.core(node).ledger.state.ids.may_be_retaken(lab.now_ms) for node in range(4))
    for piece in pieces:
        for pairs in piece.steps:
            lab.hear(0, Forget(pairs, piece.read_at))
    assert lab.core(0).ledger.first == first_of(reading) > 7
    key = first.account + first.id
    assert lab.core(0).ledger.state.ids.taken_by(key) == lab.core(1).ledger.state.ids.taken_by(key)
    third = replace(first, valid_until_ms=lab.now_ms + 6_000)
    assert lab.answer(0, lab.sign(third, 0)).state == "final"
    assert lab.balance(0, 1) == lab.balance(1, 1)
    assert len({box.core.ledger.state.root for box in lab.boxes.values()}) == 1
    assert looked(lab, stored(lab), Depth.MERKLE).findings == ()


def test_an_id_stays_taken_though_who_took_it_again_stood_far_above_the_last_final_block() -> None:
    """A validator that receives messages only from its leader executes dozens of blocks that are
    not final yet.
    """
    lab, first = settled_long_ago()
    leader = next(node for node in range(4) if lab.core(node).leads)
    late = (leader + 1) % 4
    ledger, others = lab.core(late).ledger, lab.core(leader).ledger
    lab.cut = {(node, late) for node in range(4) if node not in (leader, late)}
    until_ms = lab.now_ms + 30_000
    for _ in range(2 * PIPELINE_MAX):
        assert lab.answer(leader, lab.pay(valid_until_ms=until_ms)).state == "final"
    below = others.blocks.certificate
    again = replace(first, valid_until_ms=until_ms)
    assert lab.answer(leader, lab.sign(again, 0)).state == "final"
    assert len(ledger.layers) > 2 * PIPELINE_MAX
    lab.cut = set()
    assert below is not None
    lab.say(leader, late, Decided(below))
    piece = next_prunable_range(
        lab.box(late).store, lab.genesis, 0, ledger.state.ids.may_be_retaken
    )
    assert piece is not None
    assert piece.read_at == ledger.height == others.height - 1
    assert others.blocks.certificate is not None
    lab.say(leader, late, Decided(others.blocks.certificate))
    for pairs in piece.steps:
        lab.hear(late, Forget(pairs, piece.read_at))
    key = first.account + first.id
    assert ledger.state.ids.taken_by(key) == others.state.ids.taken_by(key) is not None


def test_an_id_that_was_taken_again_before_its_first_block_leaves_stays_taken(
    tmp_path: Path,
) -> None:
    lab, first = settled_long_ago()
    again = replace(first, valid_until_ms=lab.now_ms + 5_000)
    assert lab.answer(1, lab.sign(again, 0)).state == "final"
    while step(lab, 0, Archive(tmp_path)):
        pass
    assert lab.core(0).ledger.first > 7
    key = first.account + first.id
    taken = lab.core(0).ledger.state.ids.taken_by(key)
    assert taken is not None
    assert taken == lab.core(1).ledger.state.ids.taken_by(key)


# -- the background task --


async def until(done: Callable[[], bool]) -> None:
    async with asyncio.timeout(120):
        while not done():
            await asyncio.sleep(0)


def gone(number: int) -> PendingDeletions:
    return PendingDeletions(number, [{bytes([number]): None}, {}], is_all=True)


def test_pieces_are_forgotten_in_order_and_trouble_is_tried_again(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(online_pruner, "ERROR_PAUSE_S", 0.0)
    full = OperationalError("the disk under the archive is full")
    given: list[PendingDeletions | Exception | None] = [
        gone(1),
        full,
        ValueError("a surprise"),
        None,
        gone(2),
    ]
    forgotten: list[tuple[Pairs, int]] = []

    def next_gone() -> PendingDeletions | None:
        found = given.pop(0) if given else None
        if isinstance(found, Exception):
            raise found
        return found

    async def play() -> None:
        part = Pruner(next_gone, lambda pairs, read_at: forgotten.append((pairs, read_at)), 0.0)
        await part.start()
        await until(lambda: len(forgotten) == 4)
        await part.stop()

    asyncio.run(play())
    assert forgotten == [({b"\1": None}, 1), ({}, 1), ({b"\2": None}, 2), ({}, 2)]


@pytest.mark.parametrize(
    ("gone", "pauses_s"),
    [
        (PendingDeletions(1, []), 40),
        (PendingDeletions(1, [], came_in_s=100), 40),
        (PendingDeletions(1, [], came_in_s=30), 5),
        (PendingDeletions(1, [], came_in_s=15), 0),
        (PendingDeletions(1, [], is_all=True, came_in_s=15), 600),
        (None, 600),
    ],
    ids=["rests", "has time", "keeps pace", "is late", "gathers", "has nothing to do"],
)
def test_it_rests_unless_blocks_come_faster_than_they_leave(
    monkeypatch: pytest.MonkeyPatch, gone: PendingDeletions | None, pauses_s: float
) -> None:
    """Under heavy load, a fixed pause between pruning steps would let the disk fill up."""
    clock = iter((0.0, 10.0, 10.0))  # one step takes ten seconds
    monkeypatch.setattr(online_pruner, "time", SimpleNamespace(monotonic=lambda: next(clock)))
    part = Pruner(lambda: gone, lambda pairs, read_at: None, 600.0)
    assert asyncio.run(part.piece()) == pauses_s


def test_it_stops_only_once_nobody_reads_the_database_any_more() -> None:
    reading, go_on = threading.Event(), threading.Event()

    def next_gone() -> None:
        reading.set()
        assert go_on.wait(120)

    async def play() -> None:
        part = Pruner(next_gone, lambda pairs, read_at: None, 0.0)
        await part.start()
        await until(reading.is_set)
        stopping = asyncio.create_task(part.stop())
        await asyncio.sleep(0)
        assert not stopping.done()
        go_on.set()
        await stopping

    asyncio.run(play())


# -- a real node --


def issue_in_time(network: RealNetwork, token: str, number: int) -> None:
    """Order an issuance. It is valid for only one second, so sign it again if it expires first."""
    while True:
        reply = network.edge.submit(token, network.issue(1_000, number), wait="final")
        if reply.status != 400 or reply.code != "PAST_DEADLINE":
            break
    assert reply.status == 200


def test_a_node_that_is_told_so_archives_what_nobody_waits_for(tmp_path: Path) -> None:
    parameters = Parameters(
        max_validity_ms=2_000, window_ms=1_000, idle_block_ms=50, checkpoint_ms=100
    )
    network = RealNetwork(tmp_path / "network", parameters)
    node = network.folder / "nodes" / "bank-a"
    config = node / "node.toml"
    told = config.read_text().replace("# archive =", "keep_days = 0\narchive =")
    config.write_text(told)
    with network:
        token = network.token("central-bank")
        issue_in_time(network, token, 1)
        path = f"/v1/receipts/{network.root(1).hex()}/{(1).to_bytes(32, 'big').hex()}"
        end = time.monotonic() + 120
        while (answer := network.edge.call("GET", path, token=token)).status == 200:
            assert time.monotonic() < end
            time.sleep(0.05)
        assert (answer.status, answer.code) == (410, "BELOW_SNAPSHOT")
        issue_in_time(network, token, 2)
    assert bytes(network.root(1)) not in b"".join(
        [path.read_bytes() for path in (node / "archive").iterdir()]
    )
