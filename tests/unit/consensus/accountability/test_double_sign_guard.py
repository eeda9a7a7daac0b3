"""Tests for the double-sign guard: the boundary of each rule, and recovery from its stored record
after a crash.
"""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tallystick.consensus.accountability.double_sign_guard import (
    COMMIT,
    GUARD_RECORD,
    DoubleSignGuard,
    first_view_in_generation,
)
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.ids import Height, Link, View

A, B, C, GENESIS = (Link(bytes([n]) * 32) for n in range(1, 5))
V0, V1, V2 = View(0), View(1), View(2)
H1, H2, H3 = Height(1), Height(2), Height(3)


def new_guard() -> DoubleSignGuard:
    return DoubleSignGuard(0, None)


def reload_guard(guard: DoubleSignGuard) -> DoubleSignGuard:
    """Return the guard as it would be loaded after a restart."""
    return DoubleSignGuard(0, guard.encode_next_record())


def test_same_statement_can_be_signed_again() -> None:
    guard = new_guard()
    assert guard.may_prepare(V0, H1, A, GENESIS, GENESIS)
    assert guard.may_prepare(V0, H1, A, GENESIS, GENESIS)
    assert guard.may_commit(V0, H1, A)
    assert reload_guard(guard).may_commit(V0, H1, A)


@pytest.mark.parametrize("kind", ["propose", "prepare", "commit"])
def test_conflicting_hash_at_same_position_is_refused(kind: str) -> None:
    guard = new_guard()

    def can_sign(guard: DoubleSignGuard, link: Link) -> bool:
        if kind == "propose":
            return guard.may_propose(V1, H1, link)
        if kind == "prepare":
            return guard.may_prepare(V1, H1, link, GENESIS, GENESIS)
        return guard.may_commit(V1, H1, link)

    assert can_sign(guard, A)
    assert not can_sign(guard, B)
    assert not can_sign(reload_guard(guard), B)
    assert can_sign(reload_guard(guard), A)


def test_refusal_leaves_record_unchanged() -> None:
    guard = new_guard()
    guard.may_commit(V1, H1, A)
    before = GUARD_RECORD.decode(guard.encode_next_record())
    assert not guard.may_commit(V1, H1, B)
    assert not guard.may_commit(V0, H1, A)
    after = GUARD_RECORD.decode(guard.encode_next_record())
    assert (after.slots, after.floor, after.prepared) == (
        before.slots,
        before.floor,
        before.prepared,
    )


def test_signed_view_never_decreases_for_a_slot() -> None:
    guard = new_guard()
    assert guard.may_commit(V1, H1, A)
    assert not guard.may_commit(V0, H1, A)
    assert guard.may_commit(V2, H1, B), "a later view may decide another block"
    assert not guard.may_commit(V1, H1, A)


def test_vote_types_and_heights_are_tracked_independently() -> None:
    """COMMIT(1) may follow PREPARE(2). Forbidding everything below the last signed position would
    prevent pipelining.
    """
    guard = new_guard()
    assert guard.may_prepare(V0, H1, A, GENESIS, GENESIS)
    assert guard.may_prepare(V0, H2, B, A, GENESIS)
    assert guard.may_commit(V0, H1, A)
    assert guard.may_propose(V0, H1, C)


def test_signing_in_abandoned_view_is_refused() -> None:
    guard = new_guard()
    assert guard.may_change_view(V1, A)
    assert not guard.may_prepare(V0, H1, A, GENESIS, GENESIS)
    assert not guard.may_commit(V0, H1, A)
    assert not guard.may_propose(V0, H1, A)
    assert not guard.may_open_view(V0, A)
    assert not reload_guard(guard).may_commit(V0, H1, A)
    assert guard.may_commit(V1, H1, A), "the view itself is open"


def test_joining_a_view_prevents_signing_in_earlier_views() -> None:
    guard = new_guard()
    guard.join_view(V2)
    assert not guard.may_commit(V1, H1, A)
    assert guard.may_commit(V2, H1, A)
    guard.join_view(V1)
    assert guard.min_view == V2, "a floor never falls"


def test_guard_signs_one_view_change_and_one_new_view_message_per_view() -> None:
    guard = new_guard()
    assert guard.may_change_view(V1, A)
    assert guard.may_change_view(V1, A)
    assert not guard.may_change_view(V1, B)
    assert guard.may_open_view(V1, A)
    assert not guard.may_open_view(V1, B)
    assert guard.may_change_view(V2, B)
    assert not guard.may_change_view(V1, A)


def test_prepare_must_extend_previous_prepare_in_view() -> None:
    guard = new_guard()
    assert guard.may_prepare(V0, H1, A, GENESIS, GENESIS)
    assert not guard.may_prepare(V0, H2, C, B, GENESIS), "a child of another block"
    assert guard.may_prepare(V0, H2, C, A, GENESIS)
    assert not guard.may_prepare(V0, H2, B, A, GENESIS), "a second child"


def test_child_of_committed_block_can_be_prepared() -> None:
    guard = new_guard()
    assert guard.may_prepare(V0, H1, A, GENESIS, GENESIS)
    assert not guard.may_prepare(V0, H3, C, B, A)
    assert guard.may_prepare(V0, H3, C, B, B), "B at height 2 is known to be committed"


def test_prepare_height_never_decreases_in_view() -> None:
    guard = new_guard()
    assert guard.may_prepare(V0, H2, B, A, A)
    assert not guard.may_prepare(V0, H1, A, GENESIS, GENESIS)
    assert not guard.may_prepare(V0, H1, A, A, A), "not even on a committed block"


def test_first_prepare_of_view_can_have_any_height() -> None:
    """The engine checks that the first PREPARE is for the view's tip. The guard does not track
    tips.
    """
    guard = new_guard()
    assert guard.may_prepare(V0, H2, B, A, GENESIS)
    assert guard.may_prepare(V1, H1, C, GENESIS, GENESIS)
    assert guard.get_last_prepared(V0) is None
    assert guard.get_last_prepared(V1) == (H1, C)


def test_prepare_must_extend_previous_prepare_after_restart() -> None:
    guard = new_guard()
    guard.may_prepare(V0, H1, A, GENESIS, GENESIS)
    restarted = reload_guard(guard)
    assert restarted.get_last_prepared(V0) == (H1, A)
    assert not restarted.may_prepare(V0, H2, C, B, GENESIS)
    assert restarted.may_prepare(V0, H2, C, A, GENESIS)


def test_guard_refuses_to_sign_below_pruned_height() -> None:
    guard = new_guard()
    for height, link in ((H1, A), (H2, B), (H3, C)):
        guard.may_commit(V0, height, link)
    guard.prune_below(H2)
    assert not guard.may_commit(V1, H1, A)
    assert not guard.may_commit(V0, H2, C), "the last final height is still held to its link"
    assert guard.may_commit(V0, H2, B)
    assert len(GUARD_RECORD.decode(guard.encode_next_record()).slots) == 2
    guard.prune_below(H1)
    assert not guard.may_commit(V1, H1, A), "a watermark never falls"


def test_view_change_records_survive_pruning() -> None:
    guard = new_guard()
    guard.may_change_view(V1, A)
    guard.prune_below(Height(100))
    assert not guard.may_change_view(V1, B)
    assert not guard.may_commit(V0, Height(100), A)


def test_sequence_increases_with_each_record() -> None:
    guard = new_guard()
    sequences = [GUARD_RECORD.decode(guard.encode_next_record()).sequence for _ in range(3)]
    assert sequences == [1, 2, 3]
    assert DoubleSignGuard(0, guard.encode_next_record()).sequence == 4


def test_new_epoch_clears_slots_but_keeps_sequence() -> None:
    guard = new_guard()
    guard.may_change_view(V2, A)
    next_epoch_guard = DoubleSignGuard(1, guard.encode_next_record())
    assert next_epoch_guard.may_commit(V0, H1, A)
    assert next_epoch_guard.sequence == 1


def test_malformed_record_is_refused() -> None:
    for junk in (
        b"",
        b"\x00",
        b"junk",
        GUARD_RECORD.encode(GUARD_RECORD.decode(new_guard().encode_next_record())) + b"\x00",
    ):
        with pytest.raises(Refused):
            DoubleSignGuard(0, junk)


links = st.sampled_from([A, B, C])
views = st.integers(0, 3).map(View)
heights = st.integers(1, 4).map(Height)
signing_requests = st.one_of(
    st.tuples(st.just("propose"), views, heights, links),
    st.tuples(st.just("prepare"), views, heights, links),
    st.tuples(st.just("commit"), views, heights, links),
    st.tuples(st.just("leave"), views, heights, links),
    st.tuples(st.just("open"), views, heights, links),
)


@given(st.lists(st.tuples(signing_requests, st.booleans()), max_size=40))
def test_guard_never_permits_conflicts_across_restarts(
    plays: list[tuple[tuple[str, View, Height, Link], bool]],
) -> None:
    """The guard's main safety property, checked over arbitrary sequences of signing requests and
    restarts.
    """
    guard = new_guard()
    signed_links: dict[tuple[str, View, Height], Link] = {}
    floor = 0
    for (kind, view, height, link), restart in plays:
        if restart:
            guard = reload_guard(guard)
        match kind:
            case "propose":
                allowed = guard.may_propose(view, height, link)
            case "prepare":
                allowed = guard.may_prepare(view, height, link, GENESIS, GENESIS)
            case "commit":
                allowed = guard.may_commit(view, height, link)
            case "leave":
                allowed, height = guard.may_change_view(view, link), Height(0)
            case _:
                allowed, height = guard.may_open_view(view, link), Height(0)
        if allowed:
            assert signed_links.setdefault((kind, view, height), link) == link
            assert view >= floor
            if kind == "leave":
                floor = view


def test_guard_refuses_other_recovery_generation_even_in_later_epoch() -> None:
    old_view, new_view, link = View(5), first_view_in_generation(1), Link(bytes(32))
    guard = DoubleSignGuard(0, None)
    guard.join_view(new_view)
    assert not guard.may_commit(new_view, Height(1), link)
    assert guard.may_commit(old_view, Height(1), link)

    guard.enter_generation(1)
    for frozen in (guard, DoubleSignGuard(1, guard.encode_next_record())):
        assert not frozen.may_commit(old_view, Height(2), link)
        assert frozen.may_have_signed(COMMIT, old_view, Height(2), link)
        assert not frozen.may_have_signed(COMMIT, new_view, Height(2), link)
        assert frozen.may_commit(new_view, Height(2), link)
        assert not frozen.may_commit(first_view_in_generation(2), Height(3), link)
