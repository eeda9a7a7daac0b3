"""Tests for the driver's ordering guarantees: persist before sending, halt before signing, and
never tick early.
"""

import asyncio
import json
from pathlib import Path

import pytest
from prometheus_client import generate_latest

from tallystick.common.errors import InvariantError, OperationalError
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.ids import BodyId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.node.core.effects import (
    Answer,
    CheckBodies,
    DiskBatch,
    Effects,
    Halt,
    Reply,
    SendAfterSync,
    SendNow,
    TraceEvent,
)
from tallystick.node.core.events import (
    BodiesChecked,
    ClientGone,
    ClockSet,
    Event,
    PeerDown,
    PeerUp,
    Persisted,
    Submit,
    Tick,
    Wait,
)
from tallystick.node.runtime.signature_workers import SLICE_SIZE
from tallystick.node.runtime.submissions import STATUS_GRACE_SECONDS, SUBMISSIONS_MAX
from tests.shell.fakes import A, B, DriverHarness, make_frame_script, make_tick_script, no_effects
from tests.shell.virtual_time import START_MS, run_until_complete


def vote_effects(token: int, *extra_sends: SendAfterSync) -> Effects:
    """Return effects that write a batch and send a vote once it is durable."""
    return Effects(
        DiskBatch(token, {b"k": b"v"}), (SendAfterSync(None, b"vote-%d" % token), *extra_sends)
    )


def test_vote_is_sent_only_after_batch_is_durable(tmp_path: Path) -> None:
    shell = DriverHarness(tmp_path, make_frame_script({b"p": vote_effects(1)}))

    async def scenario() -> None:
        await shell.driver.start()
        shell.driver.on_frame(A, b"p")
        assert shell.log == []
        shell.disk.sync()
        assert shell.log == ["synced 1", "promise vote-1 to all"]
        assert shell.replica.events_of_type(Persisted) == [Persisted(1)]

    run_until_complete(scenario(), shell.loop)


def test_reading_ledger_or_status_expedites_delayed_write(tmp_path: Path) -> None:
    final = Effects(DiskBatch(1, {b"k": b"v"}, awaited=False))
    shell = DriverHarness(tmp_path, make_frame_script({b"commit": final}))

    async def scenario() -> None:
        await shell.driver.start()
        shell.driver.on_frame(A, b"commit")
        assert shell.log == []
        assert shell.driver.reader is shell.replica.reader
        assert shell.log == ["expedited 1"]
        shell.driver.status()
        assert shell.log == ["expedited 1"] * 2

    run_until_complete(scenario(), shell.loop)


def test_immediate_send_does_not_wait_for_sync(tmp_path: Path) -> None:
    step = Effects(
        DiskBatch(1, {}), (SendAfterSync(B, b"held"),), immediate=(SendNow(None, b"bodies"),)
    )
    shell = DriverHarness(tmp_path, make_frame_script({b"p": step}))

    async def scenario() -> None:
        await shell.driver.start()
        shell.driver.on_frame(A, b"p")
        assert shell.log == ["hearsay bodies to all"]
        shell.disk.sync()
        assert shell.log[1:] == ["synced 1", "promise held to 2"]

    run_until_complete(scenario(), shell.loop)


def test_send_without_own_write_waits_for_earlier_writes(tmp_path: Path) -> None:
    send_only = Effects(after_persist=(SendAfterSync(A, b"bare"),))
    shell = DriverHarness(
        tmp_path,
        make_frame_script(
            {
                b"1": vote_effects(1),
                b"2": vote_effects(2),
                b"bare": send_only,
                b"3": vote_effects(3),
            }
        ),
    )

    async def scenario() -> None:
        await shell.driver.start()
        shell.driver.on_frame(A, b"bare")
        # no write is pending, so it is sent immediately
        assert shell.log == ["promise bare to 1"]
        shell.log.clear()
        for frame in (b"1", b"2", b"bare", b"3"):
            shell.driver.on_frame(A, frame)
        assert shell.log == []
        shell.disk.sync()
        assert shell.log == ["synced 1", "promise vote-1 to all"]
        shell.disk.sync(2)
        assert shell.log[2:] == [
            "synced 2,3",
            "promise vote-2 to all",
            "promise bare to 1",
            "promise vote-3 to all",
        ]
        assert shell.driver.pending_batch_count == 0

    run_until_complete(scenario(), shell.loop)


def test_batch_requested_during_group_sync_waits_for_next_sync(tmp_path: Path) -> None:
    """`Persisted(1)` requests a new batch while the completion of batch 2 in the same group is
    still being delivered.
    """

    def script(event: Event, now_ms: int) -> Effects:
        if isinstance(event, Persisted) and event.token == 1:
            return vote_effects(3)
        return make_frame_script({b"1": vote_effects(1), b"2": vote_effects(2)})(event, now_ms)

    shell = DriverHarness(tmp_path, script)

    async def scenario() -> None:
        await shell.driver.start()
        shell.driver.on_frame(A, b"1")
        shell.driver.on_frame(A, b"2")
        shell.disk.sync(2)
        assert shell.log == ["synced 1,2", "promise vote-1 to all", "promise vote-2 to all"]
        shell.disk.sync()
        assert shell.log[3:] == ["synced 3", "promise vote-3 to all"]

    run_until_complete(scenario(), shell.loop)


def test_failed_sync_halts_and_drops_pending_sends(tmp_path: Path) -> None:
    shell = DriverHarness(
        tmp_path,
        make_frame_script({b"1": vote_effects(1), b"h": Effects(immediate=(SendNow(A, b"late"),))}),
    )

    async def scenario() -> None:
        await shell.driver.start()
        shell.driver.on_frame(A, b"1")
        shell.disk.fail(OperationalError("the database cannot write: no space left"))
        assert shell.signer.sealed
        assert "no space left" in await shell.driver.wait_halted()
        shell.disk.sync()
        shell.driver.on_frame(A, b"h")
        assert shell.log == ["synced 1"]
        assert "no space left" in str(shell.driver.status().halted)
        with pytest.raises(Refused) as exc_info:
            await shell.driver.submit([b"x"], Wait.FINAL)
        assert exc_info.value.reason is RejectReason.NOT_READY

    run_until_complete(scenario(), shell.loop)


def test_out_of_order_batch_completion_halts(tmp_path: Path) -> None:
    shell = DriverHarness(
        tmp_path, make_frame_script({b"1": vote_effects(1), b"2": vote_effects(2)})
    )

    async def scenario() -> None:
        await shell.driver.start()
        shell.driver.on_frame(A, b"1")
        shell.driver.on_frame(A, b"2")
        shell.disk.waiting.reverse()
        shell.disk.sync()
        assert "out of order" in str(shell.driver.halted)
        assert shell.log == ["synced 2"]

    run_until_complete(scenario(), shell.loop)


@pytest.mark.parametrize(
    ("error", "words"),
    [
        (InvariantError("supply is not conserved", asset="USD"), "internal invariant violated"),
        (OperationalError("the database cannot read"), "operational error"),
        (KeyError("surprise"), "a step failed"),
    ],
)
def test_step_error_disables_signer_and_writes_crash_report(
    tmp_path: Path, error: Exception, words: str
) -> None:
    def script(event: Event, now_ms: int) -> Effects:
        if isinstance(event, PeerUp):
            return Effects(trace=(TraceEvent("view-change", {"view": 3, "vote_key": b"x" * 32}),))
        if isinstance(event, PeerDown):
            raise error
        return Effects()

    shell = DriverHarness(tmp_path, script)

    async def scenario() -> None:
        await shell.driver.start()
        shell.driver.on_peer_up(A)
        shell.driver.on_peer_down(A)
        assert words in await shell.driver.wait_halted()
        assert shell.signer.sealed

    run_until_complete(scenario(), shell.loop)
    (path,) = tmp_path.glob("halt-*.json")
    bundle = json.loads(path.read_text())
    assert bundle["error"]["type"] == type(error).__name__
    assert bundle["status"] == {"height": 7, "halted": None, "clock_ahead_ms": 0}
    (event,) = bundle["trace"]
    assert event["facts"] == {"view": 3, "vote_key": "[redacted]"}
    assert path.stat().st_mode & 0o777 == 0o600


def test_halt_discards_remaining_effects_of_step(tmp_path: Path) -> None:
    step = Effects(
        DiskBatch(1, {}),
        (SendAfterSync(None, b"vote"),),
        immediate=(Halt("f+1 members disagree"), SendNow(None, b"bodies")),
    )
    shell = DriverHarness(tmp_path, make_frame_script({b"p": step}))

    async def scenario() -> None:
        await shell.driver.start()
        shell.driver.on_frame(A, b"p")
        assert shell.driver.halted == "f+1 members disagree"
        assert (shell.log, shell.disk.waiting) == ([], [])

    run_until_complete(scenario(), shell.loop)


def test_tick_fires_exactly_at_deadline(tmp_path: Path) -> None:
    deadlines = [START_MS + 500, START_MS + 501, START_MS + 2_000]
    shell = DriverHarness(tmp_path, make_tick_script(list(deadlines)))

    async def scenario() -> None:
        await shell.driver.start()
        await asyncio.sleep(5)
        await shell.driver.stop()

    run_until_complete(scenario(), shell.loop)
    assert [time_ms for time_ms, event in shell.replica.events if isinstance(event, Tick)] == [
        START_MS,
        *deadlines,
    ]


def test_tick_deadlines_survive_wall_clock_changes(tmp_path: Path) -> None:
    deadlines = [START_MS + 1_000, START_MS + 2_000, START_MS + 3_000]
    shell = DriverHarness(tmp_path, make_tick_script(list(deadlines)))

    async def scenario() -> None:
        await shell.driver.start()
        await asyncio.sleep(0.5)
        shell.clock.ahead_ms = 600_000
        await asyncio.sleep(1)
        shell.clock.ahead_ms = -600_000
        await asyncio.sleep(2)

    run_until_complete(scenario(), shell.loop)
    events = shell.replica.events
    ticks = [now_ms for now_ms, event in events if isinstance(event, Tick)]
    assert ticks == [START_MS, *deadlines]
    clock_events = [(now_ms, event) for now_ms, event in events if isinstance(event, ClockSet)]
    assert clock_events == [(deadlines[0], ClockSet(600_000)), (deadlines[1], ClockSet(-600_000))]
    assert events.index(clock_events[0]) < events.index((deadlines[0], Tick())), (
        "before whatever it bears on"
    )


def test_last_requested_deadline_wins(
    tmp_path: Path,
) -> None:
    effects_by_frame = {b"%d" % ms: Effects(deadline_ms=START_MS + ms) for ms in (100, 300, 900)}
    shell = DriverHarness(tmp_path, make_frame_script(effects_by_frame))

    async def scenario() -> None:
        await shell.driver.start()
        for frame in (b"300", b"100", b"900"):
            shell.driver.on_frame(A, frame)
        await asyncio.sleep(5)
        await shell.driver.stop()

    run_until_complete(scenario(), shell.loop)
    ticks = [
        time_ms - START_MS for time_ms, event in shell.replica.events if isinstance(event, Tick)
    ]
    assert ticks == [0, 900]  # the last deadline wins; the timer for 100 fired and was rescheduled


def test_concurrent_checks_are_batched_and_answered_separately(tmp_path: Path) -> None:
    half = SLICE_SIZE // 2
    requests = [CheckBodies(n, (b"%d" % n,) * half, (BodyId(b"%d" % n),) * half) for n in (1, 2, 3)]
    effects_by_frame = {
        b"%d" % request.token: Effects(immediate=(request,)) for request in requests
    }
    shell = DriverHarness(tmp_path, make_frame_script(effects_by_frame))

    async def scenario() -> None:
        await shell.driver.start()
        for n in range(1, 4):
            shell.driver.on_frame(A, b"%d" % n)
        await asyncio.sleep(0.1)
        await shell.driver.stop()

    run_until_complete(scenario(), shell.loop)
    assert [len(bodies) for bodies in shell.verifiers.rounds] == [SLICE_SIZE, half]
    check_events = shell.replica.events_of_type(BodiesChecked)
    assert [(event.token, len(event.verdicts)) for event in check_events] == [
        (n, half) for n in (1, 2, 3)
    ]


def _build_answers(state: str, *bodies: bytes) -> tuple[Answer, ...]:
    return tuple(Answer(state, BodyId(body)) for body in bodies)


def test_submission_reply_waits_for_durable_batch(tmp_path: Path) -> None:
    def script(event: Event, now_ms: int) -> Effects:
        if isinstance(event, Submit):
            return Effects(
                DiskBatch(1, {}), (Reply(event.token, _build_answers("received", *event.bodies)),)
            )
        return Effects()

    shell = DriverHarness(tmp_path, script)

    async def scenario() -> None:
        await shell.driver.start()
        task = asyncio.create_task(shell.driver.submit([b"x"], Wait.RECEIVED))
        await asyncio.sleep(1)
        assert not task.done()
        shell.disk.sync()
        assert await task == _build_answers("received", b"x")

    run_until_complete(scenario(), shell.loop)


def test_timed_out_submission_returns_current_state(tmp_path: Path) -> None:
    def script(event: Event, now_ms: int) -> Effects:
        if isinstance(event, ClientGone):
            return Effects(after_persist=(Reply(event.token, _build_answers("accepted", b"x")),))
        return Effects()

    shell = DriverHarness(tmp_path, script)

    async def scenario() -> None:
        await shell.driver.start()
        start_s = shell.loop.time()
        assert await shell.driver.submit([b"x"], Wait.FINAL, timeout_s=3) == _build_answers(
            "accepted", b"x"
        )
        assert shell.loop.time() - start_s == pytest.approx(3)

    run_until_complete(scenario(), shell.loop)


def test_submission_raises_if_core_never_reports_state(tmp_path: Path) -> None:
    shell = DriverHarness(tmp_path, no_effects)

    async def scenario() -> None:
        await shell.driver.start()
        with pytest.raises(OperationalError, match="timed out waiting for the node"):
            await shell.driver.submit([b"x"], Wait.FINAL, timeout_s=1)
        assert shell.loop.time() == pytest.approx(1 + STATUS_GRACE_SECONDS)

    run_until_complete(scenario(), shell.loop)


def test_cancelled_client_is_reported_and_late_reply_ignored(
    tmp_path: Path,
) -> None:
    late_replies: list[Reply] = []

    def script(event: Event, now_ms: int) -> Effects:
        if isinstance(event, Submit):
            late_replies.append(Reply(event.token, _build_answers("final", b"x")))
        if isinstance(event, PeerUp):
            return Effects(after_persist=tuple(late_replies))
        return Effects()

    shell = DriverHarness(tmp_path, script)

    async def scenario() -> None:
        await shell.driver.start()
        task = asyncio.create_task(shell.driver.submit([b"x"], Wait.FINAL))
        await asyncio.sleep(0)
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)
        assert len(shell.replica.events_of_type(ClientGone)) == 1
        shell.driver.on_peer_up(A)
        assert shell.driver.halted is None

    run_until_complete(scenario(), shell.loop)


def test_submission_over_limit_is_refused_as_overloaded(tmp_path: Path) -> None:
    shell = DriverHarness(tmp_path, no_effects)

    async def scenario() -> None:
        await shell.driver.start()
        tasks = [
            asyncio.create_task(shell.driver.submit([b"x"], Wait.FINAL))
            for _ in range(SUBMISSIONS_MAX)
        ]
        await asyncio.sleep(0)
        with pytest.raises(Refused) as exc_info:
            await shell.driver.submit([b"x"], Wait.FINAL)
        assert exc_info.value.reason is RejectReason.OVERLOADED
        await shell.driver.stop()
        outcomes = await asyncio.gather(*tasks, return_exceptions=True)
        assert all(isinstance(outcome, OperationalError) for outcome in outcomes)
        assert shell.disk.stopped

    run_until_complete(scenario(), shell.loop)


def test_invalid_frame_is_attributed_to_sender(tmp_path: Path) -> None:
    effects = Effects(trace=(TraceEvent("peer-garbage", {"peer": 2, "reason": "MALFORMED"}),))
    shell = DriverHarness(tmp_path, make_frame_script({b"g": effects}))

    async def scenario() -> None:
        await shell.driver.start()
        shell.driver.on_frame(B, b"g")
        assert shell.network.blamed == [B]

    run_until_complete(scenario(), shell.loop)


def test_final_block_outcomes_update_metrics(tmp_path: Path) -> None:
    facts = {"height": 9, "settled": 3, "rejected": {"INSUFFICIENT_FUNDS": 2}}
    shell = DriverHarness(
        tmp_path, make_frame_script({b"b": Effects(trace=(TraceEvent("block-final", facts),))})
    )

    async def scenario() -> None:
        await shell.driver.start()
        shell.driver.on_frame(A, b"b")

    run_until_complete(scenario(), shell.loop)
    text = generate_latest(shell.telemetry.registry).decode()
    assert "tallystick_settled_total 3.0" in text
    assert 'tallystick_rejected_total{reason="INSUFFICIENT_FUNDS"} 2.0' in text
