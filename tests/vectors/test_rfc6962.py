"""Tests against the RFC 6962 vectors from transparency-dev/merkle: 8 valid proofs, 112 invalid
ones, and an 8-leaf tree with its 9 roots.
"""

import json
from base64 import b64decode
from pathlib import Path
from typing import Any

from tallystick.network.proofs.merkle import (
    Log,
    Tree,
    compute_root_from_path,
    leaf_hash,
    merkle_root,
    verify_consistency,
    verify_inclusion,
)


def load_cases(folder: Path) -> list[tuple[Path, dict[str, Any]]]:
    # The file names contain brackets, so filter by suffix instead of globbing by name.
    files = [path for path in folder.rglob("*") if path.suffix == ".json"]
    return [(path, json.loads(path.read_text())) for path in sorted(files)]


def decode_base64(text: str | None) -> bytes:
    return b64decode(text or "")


def test_published_proofs_give_expected_results(shared_vectors: Path) -> None:
    accepted = 0
    inclusion = load_cases(shared_vectors / "rfc6962" / "inclusion")
    for path, case in inclusion:
        leaf, index, size = decode_base64(case["leafHash"]), case["leafIdx"], case["treeSize"]
        proof = [decode_base64(part) for part in case["proof"] or ()]
        root = decode_base64(case["root"])
        is_valid = verify_inclusion(leaf, index, size, proof, root)
        assert is_valid is not case["wantErr"], path
        assert not is_valid or compute_root_from_path(leaf, index, proof) == root, path
        accepted += is_valid
    consistency = load_cases(shared_vectors / "rfc6962" / "consistency")
    for path, case in consistency:
        roots = decode_base64(case["root1"]), decode_base64(case["root2"])
        proof = [decode_base64(part) for part in case["proof"] or ()]
        is_valid = verify_consistency(case["size1"], case["size2"], *roots, proof)
        assert is_valid is not case["wantErr"], path
        accepted += is_valid
    assert (len(inclusion), len(consistency), accepted) == (60, 60, 8)


def test_tree_roots_match_published_values(shared_vectors: Path) -> None:
    tree = json.loads((shared_vectors / "rfc6962" / "tree.json").read_text())
    leaves = [leaf_hash(bytes.fromhex(leaf)) for leaf in tree["leaves"]]
    roots = [bytes.fromhex(root) for root in tree["roots_by_tree_size"]]
    assert (len(leaves), len(roots)) == (8, 9)
    log = Log(leaves)
    for size, root in enumerate(roots):
        assert merkle_root(leaves[:size]) == Tree(leaves[:size]).root == log.root(size) == root
