"""Property tests that compare the state map with a simple recursive model. The root depends only on
the contents, and every proof verifies.
"""

from hashlib import sha256
from random import Random
from types import ModuleType

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tallystick.network.proofs.state_map import Layer, StateMap, verify_state_proof
from tests.unit.network.proofs.state_maps import BOTH

Contents = dict[bytes, bytes]


def tagged_hash(name: bytes, data: bytes) -> bytes:
    return sha256(bytes([len(name)]) + name + data).digest()


def model_root(contents: Contents, prefix: str = "") -> bytes:
    """Compute the root directly from the format's definition."""
    if len(contents) <= 32:
        entries = b"".join(key + contents[key] for key in sorted(contents))
        return tagged_hash(b"tallystick/bucket", entries)
    children = b""
    for nibble in "0123456789abcdef":
        child_contents = {
            key: leaf for key, leaf in contents.items() if key.hex().startswith(prefix + nibble)
        }
        children += model_root(child_contents, prefix + nibble)
    return tagged_hash(b"tallystick/inner", len(contents).to_bytes(8, "big") + children)


def make_prefixed_key(prefix_bytes: int, number: int) -> bytes:
    """Return a key with `prefix_bytes` shared prefix bytes, so that a few dozen keys cause several
    bucket splits.
    """
    return (b"\xa5" * prefix_bytes + sha256(bytes([number])).digest())[:32]


KEYS = st.builds(make_prefixed_key, st.sampled_from([0, 0, 1, 3, 30]), st.integers(0, 120))
LEAVES = st.sampled_from([bytes([number]) * 32 for number in range(3)])


def make_random_writes(seed: int, size: int, deleted_percent: int) -> dict[bytes, bytes | None]:
    """Return a large random set of writes. Hypothesis alone rarely generates enough to split many
    buckets.
    """
    rng = Random(seed)
    return {
        make_prefixed_key(rng.choice([0, 0, 1, 3, 30]), rng.randrange(121)): None
        if rng.randrange(100) < deleted_percent
        else rng.randbytes(32)
        for _ in range(size)
    }


WRITES = st.one_of(
    st.dictionaries(KEYS, st.one_of(LEAVES, st.none()), max_size=40),
    st.builds(
        make_random_writes,
        st.integers(0),
        st.integers(0, 400),
        st.sampled_from([0, 10, 50, 95, 100]),
    ),
)


def apply_writes(contents: Contents, writes: dict[bytes, bytes | None]) -> Contents:
    updated = dict(contents)
    for key, leaf in writes.items():
        if leaf is None:
            updated.pop(key, None)
        else:
            updated[key] = leaf
    return updated


@pytest.mark.parametrize("version", BOTH)
@settings(max_examples=60, deadline=None)
@given(st.lists(WRITES, min_size=1, max_size=6), st.integers(0, 3), KEYS)
def test_state_map_operations_match_reference_model(
    version: ModuleType, blocks: list[dict[bytes, bytes | None]], lag: int, asked: bytes
) -> None:
    """`lag` is the number of uncommitted layers that accumulate before the lowest is committed."""
    state: StateMap = version.StateMap()
    contents: Contents = {}
    committed: Contents = {}
    pending_layers: list[tuple[Layer, Contents]] = []
    for writes in blocks:
        contents = apply_writes(contents, writes)
        layer = state.create_layer(pending_layers[-1][0] if pending_layers else None, writes)
        assert (layer.root, layer.size) == (model_root(contents), len(contents))
        pending_layers.append((layer, contents))
        if len(pending_layers) > lag:
            lowest, committed = pending_layers.pop(0)
            state.commit(lowest)
        assert dict(state.iter_pairs()) == committed

    loaded: StateMap = version.StateMap()
    loaded.load(sorted(committed.items()))
    assert loaded.root == state.root == model_root(committed)
    for key in [asked, *list(committed)[:5]]:
        leaf = committed.get(key)
        proof = state.prove(key)
        assert proof == loaded.prove(key)
        assert state.get(key) == leaf
        assert verify_state_proof(state.root, key, leaf, proof)
        assert not verify_state_proof(state.root, key, b"\xff" * 32, proof)
        assert leaf is None or not verify_state_proof(state.root, key, None, proof)


@pytest.mark.parametrize("version", BOTH)
@settings(max_examples=40, deadline=None)
@given(st.dictionaries(KEYS, LEAVES, min_size=20, max_size=150), st.randoms(use_true_random=False))
def test_root_is_independent_of_insertion_order(
    version: ModuleType, contents: Contents, random: Random
) -> None:
    order = list(contents)
    random.shuffle(order)
    state: StateMap = version.StateMap()
    while order:
        keys = [order.pop() for _ in range(min(len(order), random.randrange(1, 40)))]
        temporary_writes: dict[bytes, bytes | None] = {key: bytes(32) for key in keys}
        state.commit(state.create_layer(None, temporary_writes))
        state.commit(state.create_layer(None, {key: contents[key] for key in keys}))
    assert state.root == model_root(contents)
    state.commit(state.create_layer(None, dict.fromkeys(contents)))
    assert state.root == model_root({})
