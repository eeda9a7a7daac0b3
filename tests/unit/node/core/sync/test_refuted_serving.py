"""Regression tests that a small catch-up request cannot halt the node that serves it."""

from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from tallystick.network.wire import bounds, frames
from tallystick.network.wire.frames import Channel
from tallystick.network.wire.ids import Height
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.messages import (
    CATCH_UP_MESSAGE,
    Blocks,
    BlocksRequest,
    FinalBlock,
    OutlinesRequest,
)
from tallystick.node.core.sync import block_server, catch_up
from tallystick.node.core.sync.block_outlines import BLOCK_BYTES, PART_BYTES, outlines_from
from tests.unit.node.core.lab import Lab

LONG = 9
"""The height of the last block before the long range."""


def long_chain() -> Lab:
    """Return a network with a long chain, in which validator 3 has been down since the first
    block.
    """
    lab = Lab()
    lab.crash(3)
    lab.answer(0, lab.issue())
    for _ in range(30):
        lab.answer(0, lab.pay())
    return lab


def run_of(ledger: Ledger, first: int, last: int) -> Blocks:
    records = [ledger.block(height) for height in range(first, last + 1)]
    kept = [record for record in records if record is not None]
    blocks = tuple([FinalBlock(each.header, each.result, each.bodies) for each in kept])
    return Blocks(first, ledger.height, blocks, kept[-1].certificate)


def forgetful(lab: Lab, *runs: Blocks) -> None:
    """Start validator 3 with an empty ledger and deliver `runs` to it from validator 0."""
    lab.start(3)
    for run in runs:
        lab.core(3).catch_up.owing.add(lab.box(0).node)
        lab.say_catch_up(0, 3, run)


def bounded(monkeypatch: pytest.MonkeyPatch, frame_bytes: int) -> None:
    """Lower the catch-up frame limit so that this short chain behaves like a long one."""
    most = list(frames._PAYLOAD_BYTES_MAX)
    most[Channel.CATCH_UP] = frame_bytes
    monkeypatch.setattr(frames, "_PAYLOAD_BYTES_MAX", tuple(most))
    monkeypatch.setattr(catch_up, "RUN_BYTES_MAX", frame_bytes)
    monkeypatch.setattr(bounds, "CATCH_UP_BYTES", frame_bytes // 4)


def test_a_long_run_behind_others_is_served_by_itself(monkeypatch: pytest.MonkeyPatch) -> None:
    """A block range keeps only its last certificate. Combined with the preceding blocks, it may
    exceed the frame limit.
    """
    lab = long_chain()
    ledger = lab.core(0).ledger
    early, late = run_of(ledger, 1, LONG), run_of(ledger, LONG + 1, ledger.height)
    bounded(monkeypatch, len(CATCH_UP_MESSAGE.encode(late)) + 2_500)
    forgetful(lab, early, late)
    assert lab.core(3).ledger.height == ledger.height
    for height in range(1, LONG + 2):
        lab.say_catch_up(1, 3, BlocksRequest(height))
        assert lab.box(3).halted is None
    given = [said for said in lab.said_catch_up(3) if isinstance(said, Blocks)]
    assert given[0].blocks[-1].header.height == LONG
    assert given[-1].blocks[-1].header.height == ledger.height


def test_a_run_that_could_never_be_served_on_is_not_taken(monkeypatch: pytest.MonkeyPatch) -> None:
    lab = long_chain()
    ledger = lab.core(0).ledger
    whole = run_of(ledger, 1, ledger.height)
    bounded(monkeypatch, len(CATCH_UP_MESSAGE.encode(whole)))
    forgetful(lab, whole)
    assert lab.core(3).ledger.height < ledger.height
    assert lab.box(3).halted is None


def test_an_answers_frame_is_counted_whole_whatever_the_blocks_hold() -> None:
    """Use a range under one certificate whose block outlines are just below and just above the
    frame limit.
    """
    lab = Lab()
    lab.answer(0, lab.issue())
    lab.answer(0, lab.pay())
    record = lab.core(0).ledger.block(2)
    assert record is not None
    blocks, outcome = 127, len(record.outcomes[0])
    most = (catch_up.RUN_BYTES_MAX // blocks - BLOCK_BYTES) // (outcome + PART_BYTES)
    given = []
    for count in (most, most + 1, catch_up.RUN_BYTES_MAX // blocks // outcome):
        many = replace(
            record,
            bodies=record.bodies * count,
            outcomes=record.outcomes * count,
            certificate=replace(record.certificate, height=Height(blocks)),
        )
        ledger = SimpleNamespace(first=1, height=blocks, block=lambda at, many=many: many)
        found, _ = outlines_from(ledger, OutlinesRequest(1, 2**62), catch_up.RUN_BYTES_MAX)  # type: ignore[arg-type]
        frames.pack(Channel.CATCH_UP, CATCH_UP_MESSAGE.encode(found))
        given.append(len(found.blocks))  # type: ignore[union-attr]
    assert given == [blocks, 0, 0]


def test_an_answer_above_the_bound_is_not_given_and_halts_nobody(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    lab = long_chain()
    monkeypatch.setattr(block_server, "payload_bytes_max", lambda channel: 2_000)
    lab.say_catch_up(1, 0, BlocksRequest(1))
    assert lab.box(0).notes("answer-too-large")
    assert lab.box(0).halted is None
    lab.say_catch_up(1, 0, BlocksRequest(lab.core(0).ledger.height + 1))
    assert isinstance(lab.said_catch_up(0)[-1], Blocks)
