"""Requested work takes turns within fixed shares, and consensus never queues behind it."""

import asyncio
from collections import Counter
from functools import partial

import pytest

from tallystick.common.turn_queue import ROUND_S, Caller
from tallystick.network.wire.frames import Channel, pack
from tallystick.node.api.scheduling import identify_caller
from tallystick.node.core import messages
from tallystick.node.core.effects import Effects
from tallystick.node.runtime import peer_requests
from tallystick.node.runtime.scheduler import LOOP_SHARES, THREAD_SHARES, Scheduler, end_step
from tallystick.server.auth.tokens import Principal, Scope
from tests.shell.fakes import DriverHarness
from tests.shell.virtual_time import VirtualLoop, run_until_complete

FLOOD_S = 10
STEP_S = 0.004
ATTACKER = Caller("attacker", "lookups")


class FakeProcessor:
    """A scheduler whose clocks advance only by the declared cost of each step."""

    def __init__(self):
        self.used_s = Counter()
        self.slowdown = 1
        self.scheduler = Scheduler(self.used_s.total, lambda: self.slowdown * self.used_s.total())
        self.tasks = []

    async def compute(self, caller, step_count=1, step_s=STEP_S):
        async def run_steps():
            for number in range(step_count):
                if number:
                    await end_step()
                self.used_s[caller] += step_s

        await self.scheduler.run(caller, run_steps())

    def flood(self, caller, request_count, step_s=STEP_S):
        for _ in range(request_count):
            self.tasks.append(asyncio.create_task(self.compute(caller, 10**6, step_s)))

    async def measure_wait_s(self, caller):
        loop = asyncio.get_running_loop()
        started_s = loop.time()
        await self.compute(caller)
        return loop.time() - started_s


def in_virtual_time(test):
    """Run a test with a `FakeProcessor`, and check that cancelled work leaves the queues."""

    async def run_test():
        processor = FakeProcessor()
        try:
            await test(processor)
        finally:
            for task in processor.tasks:
                task.cancel()
            await asyncio.gather(*processor.tasks, return_exceptions=True)
        assert processor.scheduler.count_waiters() == 0

    return lambda: run_until_complete(run_test(), VirtualLoop())


@in_virtual_time
async def test_flood_gets_one_share_and_delays_no_other_party(processor):
    processor.flood(ATTACKER, 100)
    await asyncio.sleep(FLOOD_S)
    assert processor.used_s[ATTACKER] / FLOOD_S == pytest.approx(LOOP_SHARES.party, rel=0.1)
    assert await processor.measure_wait_s(Caller("honest", "blocks")) == 0


@in_virtual_time
async def test_share_shrinks_with_the_processor_time_that_the_node_gets(processor):
    processor.slowdown = 10
    processor.flood(ATTACKER, 100)
    await asyncio.sleep(FLOOD_S)
    assert processor.used_s[ATTACKER] / FLOOD_S == pytest.approx(LOOP_SHARES.party / 10, rel=0.1)


@in_virtual_time
async def test_suspension_during_a_step_does_not_hold_up_a_follower(processor):
    follower, processor.slowdown = Caller("honest", "blocks"), 60 / STEP_S
    await asyncio.sleep(60)
    await processor.compute(follower)
    assert await processor.measure_wait_s(follower) == 0


@in_virtual_time
async def test_floods_split_the_total_share_and_a_light_party_goes_first(processor):
    for party in range(4):
        processor.flood(Caller(party, ""), 1 + 30 * party)
    await asyncio.sleep(FLOOD_S)
    shares = [used_s / FLOOD_S for used_s in processor.used_s.values()]
    assert shares == pytest.approx([LOOP_SHARES.total / 4] * 4, rel=0.2)
    assert await processor.measure_wait_s(Caller("honest", "")) < 2 * STEP_S / LOOP_SHARES.total


@in_virtual_time
async def test_long_steps_gain_nothing_over_short_ones(processor):
    for party, step_s in enumerate((0.02, 0.02, 0.0005)):
        processor.flood(Caller(party, ""), 10, step_s)
    await asyncio.sleep(FLOOD_S / 2)
    assert min(processor.used_s.values()) > 0.9 * max(processor.used_s.values())


@in_virtual_time
async def test_customers_flood_delays_another_customer_by_one_turn_and_not_the_bank(processor):
    def identify_customer(name):
        principal = Principal(name, frozenset({Scope.READ_ACCOUNTS}), 1, frozenset({bytes(20)}))
        return identify_caller(principal, "used_ids")

    processor.flood(identify_customer("attacker"), 100)
    await asyncio.sleep(1)
    books = identify_caller(Principal("books", frozenset({Scope.READ_OWN}), 1), "feed")
    assert await processor.measure_wait_s(books) == 0
    wait_s = await processor.measure_wait_s(identify_customer("honest"))
    assert 0 < wait_s < 3 * STEP_S / LOOP_SHARES.party


@in_virtual_time
async def test_each_loop_iteration_runs_many_small_steps_but_only_one_round(processor):
    processor.flood(ATTACKER, 200, ROUND_S / 50)
    costs_s = []
    for _ in range(15):
        before_s = processor.used_s.total()
        await asyncio.sleep(0)
        costs_s.append(processor.used_s.total() - before_s)
    assert max(costs_s) < 1.1 * ROUND_S
    assert sum(costs_s) > 10 * ROUND_S


@in_virtual_time
async def test_range_queries_get_one_share_of_the_thread(processor):
    scheduler = processor.scheduler

    async def query_forever():
        while True:
            await scheduler.run_in_thread(bytes)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(asyncio, "to_thread", partial(asyncio.sleep, 0.043))
        for _ in range(4):
            processor.tasks.append(asyncio.create_task(scheduler.run(ATTACKER, query_forever())))
        await asyncio.sleep(FLOOD_S)
    share = scheduler.get_used_seconds()["thread"] / FLOOD_S
    assert share == pytest.approx(THREAD_SHARES.party, rel=0.1)


@in_virtual_time
async def test_work_handles_its_own_timeout_while_it_waits_for_a_turn(processor):
    async def time_out():
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0.5):
                await processor.compute(ATTACKER, step_count=2, step_s=1)
        return "handled"

    assert await processor.scheduler.run(ATTACKER, time_out()) == "handled"
    assert processor.used_s[ATTACKER] == 1


@in_virtual_time
async def test_abandoned_work_ends_before_its_next_step(processor):
    work = processor.compute(ATTACKER, step_count=9)
    with pytest.raises(ConnectionResetError):
        await processor.scheduler.run(ATTACKER, work, lambda: bool(processor.used_s))
    assert processor.used_s[ATTACKER] == STEP_S


@in_virtual_time
async def test_messages_of_one_peer_take_turns_and_are_limited(processor):
    served = []

    async def respond(message, sender):
        processor.used_s[sender] += 1
        served.append(message)
        await end_step()
        return message

    handle = peer_requests.ScheduledHandler(processor.scheduler, respond)
    await asyncio.gather(*[handle(b"junk", 3) for _ in range(100)], handle(b"honest", 2))
    assert served.index(b"honest") == 1
    assert served.count(b"junk") == peer_requests.PENDING_MESSAGES_MAX
    assert await handle(b"later", 3) == b"later"


def encode_frame(message):
    return pack(Channel.CATCH_UP, messages.CATCH_UP_MESSAGE.encode(message))


@pytest.mark.parametrize("kind", peer_requests.HISTORY_REQUESTS)
def test_largest_history_request_is_recognized(kind):
    request = kind(**dict.fromkeys(kind.__struct_fields__, 2**61))
    assert peer_requests.is_history_request(encode_frame(request))


def test_votes_overtake_history_requests_whose_number_is_limited(tmp_path):
    request, vote = encode_frame(messages.BlocksRequest(1)), pack(Channel.CONSENSUS, b"vote")
    events = []
    harness = DriverHarness(tmp_path, lambda event, _: events.append(event) or Effects())

    async def deliver_frames():
        await harness.driver.start()
        events.clear()
        for frame in [*[request] * 100, vote]:
            harness.driver.on_frame(3, frame)
        await asyncio.sleep(FLOOD_S)
        await harness.driver.stop()

    run_until_complete(deliver_frames(), harness.loop)
    expected_requests = [request] * peer_requests.PENDING_REQUESTS_MAX
    assert [event.frame for event in events] == [vote, *expected_requests]
