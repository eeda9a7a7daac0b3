"""Tests for the state map: buckets split above 32 keys and merge at 32, and layers can be stacked,
committed and discarded.
"""

import tracemalloc
from collections.abc import Callable
from hashlib import sha256
from itertools import cycle, pairwise
from random import Random
from types import ModuleType

import pytest

from tallystick.network.proofs.state_map import (
    COMPILED,
    EMPTY_ROOT,
    Layer,
    StateMap,
    blind_of,
    blinded_leaves,
    leaf_hash,
    verify_state,
)
from tallystick.network.proofs.state_proof import (
    BUCKET_KEYS_MAX,
    bucket_hash,
    inner_hash,
)
from tallystick.network.wire.digest import Tag
from tallystick.network.wire.errors import InvariantError
from tests.unit.network.proofs.state_maps import BOTH

CompiledLayer, compiled_leaves = Layer, blinded_leaves


@pytest.fixture(autouse=True, params=BOTH)
def each_version(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Run each test against both the compiled and the pure Python implementation."""
    version: ModuleType = request.param
    for name in ("StateMap", "Layer", "blinded_leaves"):
        monkeypatch.setitem(globals(), name, getattr(version, name))


def key(number: int, prefix: bytes = b"") -> bytes:
    """Return a key hash. Small numbers with the same prefix differ only in their last nibbles."""
    return prefix + number.to_bytes(32 - len(prefix), "big")


def loaded(pairs: dict[bytes, bytes]) -> StateMap:
    state = StateMap()
    state.load(sorted(pairs.items()))
    return state


def scattered(count: int, seed: int = 1) -> dict[bytes, bytes]:
    random = Random(seed)
    return {random.randbytes(32): random.randbytes(32) for _ in range(count)}


def test_the_hashes_are_tagged_as_the_format_says() -> None:
    assert bucket_hash(b"x" * 64) == Tag(b"tallystick/bucket").hash(b"x" * 64)
    assert inner_hash(b"x" * 520) == Tag(b"tallystick/inner").hash(b"x" * 520)
    assert bucket_hash(b"") == EMPTY_ROOT
    blind = Tag(b"tallystick/blind").hash(b"s" * 16 + (7).to_bytes(8, "big"))
    assert blind_of(b"s" * 16, 7) == blind
    whole = blind + b"\x00\x03" + b"key" + b"value"
    assert leaf_hash(b"key", b"value", blind) == Tag(b"tallystick/leaf").hash(whole)
    assert leaf_hash(b"key", b"value") != leaf_hash(b"keyv", b"alue")


def test_thirty_two_keys_are_a_bucket_and_one_more_splits_it() -> None:
    pairs = {key(number << 248): bytes([number]) * 32 for number in range(BUCKET_KEYS_MAX + 1)}
    full = dict(list(pairs.items())[:BUCKET_KEYS_MAX])
    packed = b"".join(name + leaf for name, leaf in sorted(full.items()))
    state = loaded(full)
    assert state.root == bucket_hash(packed)
    assert state.prove(key(0)).steps == ()

    last = key(BUCKET_KEYS_MAX << 248)
    state.commit(state.layer(None, {last: pairs[last]}))
    proof = state.prove(last)
    assert [step.count for step in proof.steps] == [33]
    assert proof.bucket == last + pairs[last]
    assert state.root == loaded(pairs).root

    state.commit(state.layer(None, {last: None}))
    assert state.root == bucket_hash(packed)


def test_keys_that_share_all_but_their_last_byte_split_as_deep_as_keys_go() -> None:
    pairs = {key(number): bytes([number]) * 32 for number in range(40)}
    state = StateMap()
    state.commit(state.layer(None, pairs))
    assert state.root == loaded(pairs).root
    proof = state.prove(key(3))
    assert len(proof.steps) == 63
    assert verify_state(state.root, key(3), bytes([3]) * 32, proof)
    assert verify_state(state.root, key(200), None, state.prove(key(200)))
    state.commit(state.layer(None, {key(number): None for number in range(8, 40)}))
    assert state.prove(key(3)).steps == ()
    assert state.size == 8
    assert state.root == loaded(dict(list(pairs.items())[:8])).root
    state.commit(state.layer(None, {key(number): None for number in range(8)}))
    assert (state.root, state.size) == (EMPTY_ROOT, 0)


def test_writing_what_is_there_or_deleting_what_is_not_changes_nothing() -> None:
    pairs = scattered(500)
    state = loaded(pairs)
    same = state.layer(None, {**dict(list(pairs.items())[:50]), key(9): None})
    assert (same.root, same.size) == (state.root, 500)
    assert state.layer(None, {}).root == state.root


def test_a_bucket_that_is_emptied_and_filled_in_one_block_forgets_what_it_held() -> None:
    near = {key(number << 240): bytes([number]) * 32 for number in range(3)}
    others = scattered(1_000)
    state = loaded(others | near)
    new = {key(9 << 240): bytes(32)}
    state.commit(state.layer(None, dict.fromkeys(near) | new))
    assert state.root == loaded(others | new).root


def test_a_key_found_across_entries_is_not_a_key() -> None:
    odd = b"\x02" * 32
    inside = b"\x02" * 16 + b"\x03" * 16
    # The end of one entry and the start of the next together match the requested key.
    pairs = {b"\x01" * 32: b"\x00" * 16 + odd[:16], inside: odd}
    state = loaded(pairs)
    assert odd in state.prove(odd).bucket
    assert state.get(odd) is None
    assert verify_state(state.root, odd, None, state.prove(odd))
    state.commit(state.layer(None, {odd: bytes(32)}))
    assert state.get(odd) == bytes(32)
    assert state.root == loaded({**pairs, odd: bytes(32)}).root


def test_layers_stack_and_commit_in_order() -> None:
    pairs = scattered(2_000)
    state = loaded(pairs)
    first = state.layer(None, scattered(100, 2))
    second = state.layer(first, dict.fromkeys(list(pairs)[:300]))
    third = state.layer(second, scattered(10, 3))
    assert second.parent is first
    expected = pairs | scattered(100, 2)
    roots = [loaded(expected).root]
    for gone in list(pairs)[:300]:
        del expected[gone]
    roots.append(loaded(expected).root)
    roots.append(loaded(expected | scattered(10, 3)).root)
    assert [first.root, second.root, third.root] == roots
    for layer in (first, second, third):
        state.commit(layer)
        assert state.root == layer.root
    assert dict(state.pairs()) == expected | scattered(10, 3)


def test_a_dropped_layer_leaves_no_trace_and_a_rival_takes_its_place() -> None:
    pairs = scattered(1_000)
    state = loaded(pairs)
    state.layer(state.layer(None, scattered(400, 4)), dict.fromkeys(pairs))
    rival = state.layer(None, scattered(50, 5))
    assert state.root == loaded(pairs).root
    state.commit(rival)
    assert state.root == loaded(pairs | scattered(50, 5)).root


def test_a_layer_off_the_committed_path_is_refused_loudly() -> None:
    state = loaded(scattered(100))
    chosen, loser = state.layer(None, scattered(5, 2)), state.layer(None, scattered(5, 3))
    above = state.layer(chosen, scattered(5, 4))
    with pytest.raises(InvariantError, match="does not sit"):
        state.commit(above)
    state.commit(chosen)
    with pytest.raises(InvariantError, match="does not sit"):
        state.commit(loser)
    with pytest.raises(InvariantError, match="never committed"):
        state.layer(loser, {})
    with pytest.raises(InvariantError, match="does not sit"):
        state.commit(chosen)
    state.commit(above)


def test_committed_layers_do_not_keep_their_past_alive() -> None:
    state = StateMap()
    tip: Layer | None = None
    for height in range(50):
        tip = state.layer(tip, {key(height): bytes(32)})
        state.commit(tip)
        assert tip.parent is None


def test_neither_dropped_nor_committed_layers_keep_their_nodes() -> None:
    pairs = scattered(3_000)
    state = loaded(pairs)
    some = dict(list(pairs.items())[:300])
    tracemalloc.start()
    try:
        for number in range(100):
            layer = state.layer(None, dict.fromkeys(some, bytes([number]) * 32))
            state.layer(layer, dict.fromkeys(some))
            state.commit(layer)
        # retaining all layers would take 50 MB
        assert tracemalloc.get_traced_memory()[0] < 8_000_000
    finally:
        tracemalloc.stop()


def test_a_layer_alone_knows_too_whether_its_nodes_are_there() -> None:
    """`StateMap` normally performs this check first. This test uses `Layer` directly."""
    base = Layer()
    chosen, loser = base.written({key(1): bytes(32)}), base.written({key(2): bytes(32)})
    above = chosen.written({key(3): bytes(32)})
    with pytest.raises(ValueError, match="does not sit"):
        above.commit()
    chosen.commit()
    for late in (base.commit, chosen.commit, loser.commit):
        with pytest.raises(ValueError, match="does not sit"):
            late()
    for gone in (base, loser):
        with pytest.raises(ValueError, match="never committed"):
            gone.written({})
        with pytest.raises(ValueError, match="never committed"):
            gone.path(key(1))
    assert above.path(key(3))[0] == key(1) + bytes(32) + key(3) + bytes(32)


def test_the_leaves_of_many_are_those_of_each() -> None:
    heights = cycle((0, 7, 2**64 - 1))
    records = [
        (b"key %d" % size, b"v" * (17 * size), bytes([size]) * 16, next(heights))
        for size in range(200)
    ]
    assert blinded_leaves(records) == {
        sha256(key).digest(): leaf_hash(key, value, blind_of(seed, height))
        for key, value, seed, height in records
    }
    longest = b"k" * 65_535
    assert len(blinded_leaves([(longest, b"", bytes(16), 1)])) == 1
    for wrong in ((longest + b"k", b"", b"", 1), (b"", b"", b"", 2**64), (b"", b"", b"", -1)):
        with pytest.raises(OverflowError):
            blinded_leaves([wrong])


@pytest.mark.parametrize(
    "writes", [{b"\x01" * 31: bytes(32)}, {bytes(32): bytes(31)}, {b"\x01" * 33: None}]
)
def test_hashes_of_another_length_are_our_own_fault(writes: dict[bytes, bytes | None]) -> None:
    with pytest.raises(InvariantError):
        StateMap().layer(None, writes)


@pytest.mark.skipif(not COMPILED, reason="there was no C compiler when this was installed")
@pytest.mark.parametrize(
    "call",
    [
        lambda: CompiledLayer(7),  # type: ignore[arg-type]
        lambda: CompiledLayer().written(7),  # type: ignore[arg-type]
        lambda: CompiledLayer().written({"text": bytes(32)}),  # type: ignore[dict-item]
        lambda: CompiledLayer().written({bytes(32): 7}),  # type: ignore[dict-item]
        lambda: CompiledLayer().path(bytes(31)),
        lambda: compiled_leaves(()),  # type: ignore[arg-type]
        lambda: compiled_leaves([7]),  # type: ignore[list-item]
        lambda: compiled_leaves([(b"", b"", b"")]),  # type: ignore[list-item]
        lambda: compiled_leaves([(b"", b"", b"", "1")]),  # type: ignore[list-item]
    ],
)
def test_wrong_types_are_errors_and_no_crash(call: Callable[[], object]) -> None:
    with pytest.raises((TypeError, ValueError)):
        call()


def test_loading_takes_pairs_in_any_order() -> None:
    pairs = scattered(2_000)
    state = StateMap()
    state.load(pairs.items())
    assert state.root == loaded(pairs).root


def test_loading_a_key_twice_is_our_own_fault() -> None:
    with pytest.raises(InvariantError, match="duplicate key"):
        StateMap().load([(key(1), bytes(32)), (key(2), bytes(32)), (key(1), b"\x01" * 32)])


def test_loading_a_hash_of_another_length_is_our_own_fault() -> None:
    with pytest.raises(InvariantError, match="32 bytes"):
        StateMap().load([(key(1), bytes(31)), (key(2), bytes(33))])


def test_loading_replaces_everything() -> None:
    state = loaded(scattered(300))
    state.load([])
    assert (state.root, state.size, list(state.pairs())) == (EMPTY_ROOT, 0, [])


def test_pairs_come_back_ascending() -> None:
    pairs = scattered(3_000)
    names = [name for name, _ in loaded(pairs).pairs()]
    assert len(names) == 3_000
    assert all(left < right for left, right in pairwise(names))
