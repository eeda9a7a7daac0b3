"""Tests for the I/O-free transport rules: which node dials, which peers are refused, per-peer rate
limits, and what the outbox may drop.
"""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tallystick.network.handshake import (
    BACK_OFF_MS_MAX,
    BACK_OFF_MS_MIN,
    OBSERVER_ID_MIN,
    PROTOCOL_VERSION,
    REFUSAL_CHARACTERS_MAX,
    Hello,
    Refusal,
    compute_backoff_ms,
    decode_session_frame,
    encode_hello_frame,
    encode_refusal_frame,
    find_hello_error,
    should_dial,
)
from tallystick.network.peer_rate_limits import (
    BUDGETS,
    INVALID_MESSAGE_DECAY_MS,
    INVALID_MESSAGES_MAX,
    PEER_BAN_MS,
    PeerBudget,
    Rate,
    TokenBucket,
)
from tallystick.network.send_queue import MESSAGE_BYTES, Outbox
from tallystick.network.wire import bounds
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.frames import Channel, pack, payload_bytes_max
from tallystick.network.wire.ids import NodeId

GENESIS = bytes(range(32))


def build_hello(node: int = 2, **changes: object) -> Hello:
    fields = {
        "version": PROTOCOL_VERSION,
        "chain": 7,
        "genesis_hash": GENESIS,
        "node": node,
        "role": 0,
    }
    return Hello(**{**fields, **changes})  # type: ignore[arg-type]


# -- dialing --


@given(st.integers(0, OBSERVER_ID_MIN - 1), st.integers(0, OBSERVER_ID_MIN - 1))
def test_exactly_one_of_two_validators_initiates_connection(one: int, other: int) -> None:
    expected = 0 if one == other else 1
    assert (
        should_dial(NodeId(one), NodeId(other)) + should_dial(NodeId(other), NodeId(one))
        == expected
    )


def test_observer_dials_validators_and_is_never_dialed() -> None:
    observer, member = NodeId(OBSERVER_ID_MIN), NodeId(OBSERVER_ID_MIN - 1)
    assert should_dial(observer, member)
    assert not should_dial(member, observer)
    assert not should_dial(observer, NodeId(OBSERVER_ID_MIN + 1))


def test_backoff_doubles_up_to_cap_with_jitter() -> None:
    lows = [compute_backoff_ms(attempt, 0.0) for attempt in range(40)]
    highs = [compute_backoff_ms(attempt, 0.999) for attempt in range(40)]
    assert lows[:6] == [25, 50, 100, 200, 400, 500]
    assert set(lows[5:]) == {BACK_OFF_MS_MAX // 2}
    assert all(low < high <= BACK_OFF_MS_MAX for low, high in zip(lows, highs, strict=True))
    assert highs[0] < BACK_OFF_MS_MIN


# -- handshake --


def test_matching_hello_is_accepted() -> None:
    assert find_hello_error(build_hello(1), build_hello(2), NodeId(2)) is None
    assert find_hello_error(build_hello(1), build_hello(1_000, role=1), NodeId(1_000)) is None


@pytest.mark.parametrize(
    ("theirs", "words"),
    [
        (build_hello(version=PROTOCOL_VERSION + 1), "protocol version"),
        (build_hello(version=PROTOCOL_VERSION - 1), "protocol version"),
        (build_hello(chain=8), "chain 8"),
        (build_hello(genesis_hash=bytes(32)), "genesis 0000000000000000"),
        (build_hello(3), "claims to be node 3"),
        (build_hello(role=1), "requires the role member"),
    ],
)
def test_mismatched_hello_gives_clear_error(theirs: Hello, words: str) -> None:
    assert words in str(find_hello_error(build_hello(1), theirs, NodeId(2)))


def test_connection_to_self_is_refused() -> None:
    assert "both ends" in str(find_hello_error(build_hello(2), build_hello(2), NodeId(2)))


def test_session_messages_round_trip_and_reject_garbage() -> None:
    assert decode_session_frame(encode_hello_frame(build_hello())) == build_hello()
    assert decode_session_frame(encode_refusal_frame("no")) == Refusal("no")
    assert decode_session_frame(encode_refusal_frame("n" * 600)) == Refusal(
        "n" * REFUSAL_CHARACTERS_MAX
    )
    assert decode_session_frame(pack(Channel.BODIES, b"x")) is None
    for garbage in (b"", b"\xc0", b"\x91\x01", b"x" * bounds.SESSION_MESSAGE_BYTES_MAX):
        with pytest.raises(Refused):
            decode_session_frame(pack(Channel.SESSION, garbage))


# -- rate limits --


def test_token_bucket_allows_overdraft_and_returns_delay() -> None:
    bucket = TokenBucket(Rate(per_second=1_000, burst=500), now_ms=0)
    assert bucket.spend(500, 0) == 0
    assert bucket.spend(1_000, 0) == 1_001
    assert bucket.spend(0, 500) == 501
    assert bucket.spend(0, 1_001) == 0


def test_token_bucket_is_capped_at_burst_and_ignores_clock_rollback() -> None:
    bucket = TokenBucket(Rate(per_second=1_000, burst=500), now_ms=10_000)
    assert bucket.spend(500, 60_000) == 0
    assert bucket.spend(1, 60_000) > 0
    assert bucket.spend(0, 50_000) > 0


@given(st.lists(st.tuples(st.integers(0, 2_000), st.integers(1, 400)), max_size=60))
def test_compliant_sender_stays_within_burst_and_rate(steps: list[tuple[int, int]]) -> None:
    bucket = TokenBucket(Rate(per_second=1_000, burst=500), now_ms=0)
    now_ms = spent = 0
    for pause_ms, amount in steps:
        now_ms += pause_ms
        spent += amount
        now_ms += bucket.spend(amount, now_ms)
    assert spent <= 500 + now_ms


def test_every_channel_budget_fits_largest_frame() -> None:
    assert set(BUDGETS) == set(Channel)
    for channel in list(Channel)[1:]:
        assert BUDGETS[channel].bytes.burst > payload_bytes_max(channel), channel


def test_peer_is_temporarily_banned_after_too_many_invalid_messages() -> None:
    budget = PeerBudget(now_ms=0)
    assert not any(budget.record_invalid_message(0) for _ in range(INVALID_MESSAGES_MAX))
    assert not budget.is_banned(0)
    assert budget.record_invalid_message(1)
    assert budget.is_banned(PEER_BAN_MS)
    assert not budget.is_banned(1 + PEER_BAN_MS)
    assert budget.invalid_total == INVALID_MESSAGES_MAX + 1


def test_invalid_message_count_decays_over_time() -> None:
    budget = PeerBudget(now_ms=0)
    for number in range(100):
        assert not budget.record_invalid_message(number * INVALID_MESSAGE_DECAY_MS)


def test_channel_budgets_are_independent() -> None:
    budget = PeerBudget(now_ms=0)
    assert budget.spend(Channel.BODIES, 1, 10**9, 0) > 0
    assert budget.spend(Channel.CONSENSUS, 1, 100, 0) == 0


# -- outbox --

VOTE, BODIES, ANSWER = (
    pack(channel, b"x" * 99) for channel in (Channel.CONSENSUS, Channel.BODIES, Channel.CATCH_UP)
)


def test_outbox_batches_frames_in_order() -> None:
    outbox = Outbox()
    frames = [BODIES, VOTE, ANSWER, VOTE, BODIES]
    for frame in frames:
        outbox.put(frame, reliable=False)
    assert outbox.take_batch() == frames
    assert outbox.take_batch() == []
    assert (outbox.size, len(outbox)) == (0, 0)


def test_backlog_prioritizes_votes_and_acknowledgements() -> None:
    outbox = Outbox()
    large = pack(Channel.BODIES, b"b" * (MESSAGE_BYTES // 2))
    acknowledgement = pack(Channel.BODIES, b"I hold it")
    for frame, promise in ((large, False),) * 3 + ((VOTE, True), (acknowledgement, True)):
        outbox.put(frame, promise)
    assert outbox.take_batch() == [VOTE, acknowledgement, large]
    assert outbox.take_batch() == [large]
    assert outbox.take_batch() == [large]
    assert outbox.take_batch() == []


def test_full_outbox_drops_oldest_droppable_frame() -> None:
    outbox = Outbox(bytes_max=1_000, frames_max=3)
    first, second, third = (pack(Channel.BODIES, bytes([n])) for n in range(3))
    for frame in (first, second, third, VOTE):
        outbox.put(frame, reliable=frame is VOTE)
    assert outbox.dropped == 1
    assert outbox.take_batch() == [second, third, VOTE]
    assert not outbox.overrun


def test_full_outbox_reports_overflow_instead_of_dropping_vote() -> None:
    outbox = Outbox(bytes_max=1_000, frames_max=2)
    outbox.put(VOTE, reliable=True)
    outbox.put(VOTE, reliable=True)
    outbox.put(BODIES, reliable=False)
    assert (outbox.dropped, outbox.overrun) == (1, False)
    outbox.put(VOTE, reliable=True)
    assert outbox.overrun


def test_outbox_byte_limit_is_inclusive() -> None:
    outbox = Outbox(bytes_max=2 * len(VOTE), frames_max=10)
    outbox.put(VOTE, reliable=True)
    outbox.put(VOTE, reliable=True)
    assert not outbox.overrun
    outbox.put(pack(Channel.CONSENSUS, b""), reliable=True)
    assert outbox.overrun


def test_frames_per_message_are_limited() -> None:
    outbox = Outbox()
    for _ in range(bounds.FRAMES_PER_MESSAGE_MAX + 1):
        outbox.put(pack(Channel.BODIES, b""), reliable=False)
    assert len(outbox.take_batch()) == bounds.FRAMES_PER_MESSAGE_MAX
    assert len(outbox.take_batch()) == 1


_FRAMES = st.tuples(st.sampled_from(list(Channel)[1:]), st.integers(0, 50), st.booleans())


@given(st.lists(_FRAMES | st.none(), max_size=80))
def test_outbox_stays_bounded_and_keeps_required_frames(
    steps: list[tuple[Channel, int, bool] | None],
) -> None:
    outbox = Outbox(bytes_max=300, frames_max=8)
    required: list[bytes] = []
    delivered: list[bytes] = []
    for index, step in enumerate(steps):
        if step is None:
            delivered += outbox.take_batch()
            continue
        channel, size, promise = step
        frame = pack(channel, bytes([index]) * (size + 1))
        outbox.put(frame, promise)
        if outbox.overrun:
            return
        if promise or channel is Channel.CONSENSUS:
            required.append(frame)
        assert outbox.size <= 300
        assert len(outbox) <= 8
    while frames := outbox.take_batch():
        delivered += frames
    assert [frame for frame in delivered if frame in required] == required
