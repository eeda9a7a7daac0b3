"""Tests that the driver merges submissions that arrive together, and keeps their replies, timeouts
and cancellations apart.
"""

import asyncio
from pathlib import Path

import pytest

from tallystick.network.wire.ids import BodyId
from tallystick.node.core.effects import Answer, Effects, Reply
from tallystick.node.core.events import ClientGone, Event, Submit, SubmitMany, Wait
from tests.shell.stage import Shell, silent
from tests.shell.virtual_time import play

FINAL, RECEIVED = (Answer("final", BodyId(b"x")),), (Answer("received", BodyId(b"x")),)


def settles_the_first(event: Event, now_ms: int) -> Effects:
    match event:
        case SubmitMany((Submit(token), *_)) | Submit(token):
            return Effects(after_persist=(Reply(token, FINAL),))
        case ClientGone(token):
            return Effects(after_persist=(Reply(token, RECEIVED),))
    return Effects()


def test_a_lone_submission_is_not_delayed(tmp_path: Path) -> None:
    shell = Shell(tmp_path, settles_the_first)

    async def story() -> None:
        await shell.driver.start()
        assert await shell.driver.submit([b"x"], Wait.FINAL) == FINAL
        assert shell.loop.time() == 0
        await asyncio.sleep(60)
        assert not shell.replica.of_kind(ClientGone)

    play(story(), shell.loop)


def test_concurrent_submissions_are_one_event_with_separate_timeouts(tmp_path: Path) -> None:
    shell = Shell(tmp_path, settles_the_first)

    async def timed(timeout_s: float) -> tuple[str, float]:
        (answer,) = await shell.driver.submit([b"x"], Wait.FINAL, timeout_s=timeout_s)
        return answer.state, shell.loop.time()

    async def story() -> None:
        await shell.driver.start()
        states, times = zip(*await asyncio.gather(timed(5), timed(5), timed(1)), strict=True)
        assert states == ("final", "received", "received")
        assert times == pytest.approx((0, 5, 1))
        (many,) = shell.replica.of_kind(SubmitMany)
        gone = [each.token for each in shell.replica.of_kind(ClientGone)]
        assert gone == [many.submits[2].token, many.submits[1].token]

    play(story(), shell.loop)


def test_an_immediately_cancelled_call_still_submits_and_leaves_the_others_waiting(
    tmp_path: Path,
) -> None:
    shell = Shell(tmp_path, silent)

    async def story() -> None:
        await shell.driver.start()
        first, second = (
            asyncio.create_task(shell.driver.submit([raw], Wait.FINAL)) for raw in (b"a", b"b")
        )
        shell.loop.call_soon(first.cancel)
        await asyncio.sleep(1)
        *_, (_, many), (_, gone) = shell.replica.heard
        assert isinstance(many, SubmitMany)
        assert [each.bodies for each in many.submits] == [(b"a",), (b"b",)]
        assert gone == ClientGone(many.submits[0].token)
        assert first.cancelled()
        assert not second.done()
        await shell.driver.stop()
        assert "the outcome is unknown" in str(
            *await asyncio.gather(second, return_exceptions=True)
        )

    play(story(), shell.loop)
