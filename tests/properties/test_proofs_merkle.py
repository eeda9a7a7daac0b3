"""Property tests for Merkle trees of any size: valid proofs verify, and changing one bit makes them
fail.
"""

from hypothesis import given, settings
from hypothesis import strategies as st

from tallystick.network.proofs.merkle import (
    Log,
    Tree,
    compute_root_from_path,
    leaf_hash,
    verify_consistency,
    verify_inclusion,
)

SIZES = st.integers(1, 2_000)


def make_leaves(size: int) -> list[bytes]:
    return [leaf_hash(number.to_bytes(8, "big")) for number in range(size)]


def flip_bit(hashes: tuple[bytes, ...], bit: int) -> tuple[bytes, ...]:
    index, bit_offset = divmod(bit % (256 * len(hashes)), 256)
    changed = bytearray(hashes[index])
    changed[bit_offset // 8] ^= 1 << (bit_offset % 8)
    return (*hashes[:index], bytes(changed), *hashes[index + 1 :])


@settings(max_examples=60, deadline=None)
@given(SIZES, st.integers(0), st.integers(0))
def test_inclusion_proof_verifies_unless_tampered(size: int, index: int, bit: int) -> None:
    index %= size
    tree = Tree(make_leaves(size))
    leaf, path = leaf_hash(index.to_bytes(8, "big")), tree.path(index)
    assert verify_inclusion(leaf, index, size, path, tree.root)
    assert compute_root_from_path(leaf, index, path) == tree.root
    if path:
        tampered = flip_bit(path, bit)
        assert not verify_inclusion(leaf, index, size, tampered, tree.root)
        assert compute_root_from_path(leaf, index, tampered) != tree.root


@settings(max_examples=60, deadline=None)
@given(SIZES, st.integers(0), st.integers(0))
def test_consistency_proof_verifies_unless_tampered(size2: int, size1: int, bit: int) -> None:
    size1 = size1 % size2 + 1
    log = Log(make_leaves(size2))
    proof, root1, root2 = log.consistency_proof(size1, size2), log.root(size1), log.root()
    assert root1 == Tree(make_leaves(size1)).root
    assert verify_consistency(size1, size2, root1, root2, proof)
    if proof:
        assert not verify_consistency(size1, size2, root1, root2, flip_bit(proof, bit))


@settings(max_examples=60, deadline=None)
@given(
    st.binary(max_size=40),
    st.integers(-(2**70), 2**70),
    st.integers(-(2**70), 2**70),
    st.lists(st.binary(max_size=40), max_size=70),
    st.binary(max_size=40),
)
def test_malformed_input_is_rejected_without_raising(
    leaf: bytes, index: int, size: int, path: list[bytes], root: bytes
) -> None:
    assert verify_inclusion(leaf, index, size, path, root) is (
        len(leaf) == 32 and (index, size, path, root) == (0, 1, [], leaf)
    )
    assert compute_root_from_path(leaf, index, path) != b""
    assert not verify_consistency(index, size, leaf, root, path) or index == size
