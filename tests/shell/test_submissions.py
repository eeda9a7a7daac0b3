"""Tests that the driver merges submissions that arrive together, and keeps their replies, timeouts
and cancellations apart.
"""

import asyncio
from pathlib import Path

import pytest

from tallystick.network.wire.ids import BodyId
from tallystick.node.core.effects import Answer, Effects, Reply
from tallystick.node.core.events import ClientGone, Event, Submit, SubmitMany, Wait
from tests.shell.fakes import DriverHarness, no_effects
from tests.shell.virtual_time import run_until_complete

FINAL, RECEIVED = (Answer("final", BodyId(b"x")),), (Answer("received", BodyId(b"x")),)


def settle_first_submission(event: Event, now_ms: int) -> Effects:
    match event:
        case SubmitMany((Submit(token), *_)) | Submit(token):
            return Effects(after_persist=(Reply(token, FINAL),))
        case ClientGone(token):
            return Effects(after_persist=(Reply(token, RECEIVED),))
    return Effects()


def test_single_submission_is_not_delayed(tmp_path: Path) -> None:
    shell = DriverHarness(tmp_path, settle_first_submission)

    async def scenario() -> None:
        await shell.driver.start()
        assert await shell.driver.submit([b"x"], Wait.FINAL) == FINAL
        assert shell.loop.time() == 0
        await asyncio.sleep(60)
        assert not shell.replica.events_of_type(ClientGone)

    run_until_complete(scenario(), shell.loop)


def test_concurrent_submissions_are_merged_but_time_out_separately(tmp_path: Path) -> None:
    shell = DriverHarness(tmp_path, settle_first_submission)

    async def submit_with_timeout(timeout_s: float) -> tuple[str, float]:
        (answer,) = await shell.driver.submit([b"x"], Wait.FINAL, timeout_s=timeout_s)
        return answer.state, shell.loop.time()

    async def scenario() -> None:
        await shell.driver.start()
        states, times = zip(
            *await asyncio.gather(
                submit_with_timeout(5), submit_with_timeout(5), submit_with_timeout(1)
            ),
            strict=True,
        )
        assert states == ("final", "received", "received")
        assert times == pytest.approx((0, 5, 1))
        (merged,) = shell.replica.events_of_type(SubmitMany)
        timed_out_tokens = [event.token for event in shell.replica.events_of_type(ClientGone)]
        assert timed_out_tokens == [merged.submits[2].token, merged.submits[1].token]

    run_until_complete(scenario(), shell.loop)


def test_cancelled_call_still_submits_and_others_keep_waiting(
    tmp_path: Path,
) -> None:
    shell = DriverHarness(tmp_path, no_effects)

    async def scenario() -> None:
        await shell.driver.start()
        first, second = (
            asyncio.create_task(shell.driver.submit([raw], Wait.FINAL)) for raw in (b"a", b"b")
        )
        shell.loop.call_soon(first.cancel)
        await asyncio.sleep(1)
        *_, (_, merged), (_, gone_event) = shell.replica.events
        assert isinstance(merged, SubmitMany)
        assert [submit.bodies for submit in merged.submits] == [(b"a",), (b"b",)]
        assert gone_event == ClientGone(merged.submits[0].token)
        assert first.cancelled()
        assert not second.done()
        await shell.driver.stop()
        assert "the outcome is unknown" in str(
            *await asyncio.gather(second, return_exceptions=True)
        )

    run_until_complete(scenario(), shell.loop)
