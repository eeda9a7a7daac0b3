"""Tests for Web3 Secret Storage, using files from ethereum/tests and corrupted copies of them."""

import json
from pathlib import Path
from typing import Any

import pytest

from tallystick.wallet.errors import BadKeystore
from tallystick.wallet.keys import keystore

CASES = 3


@pytest.fixture(scope="module")
def cases(shared_vectors: Path) -> dict[str, Any]:
    path = shared_vectors / "keystore" / "basic_tests.json"
    if not path.is_file():
        pytest.skip(f"no keystore vectors at {path}")
    loaded: dict[str, Any] = json.loads(path.read_text("utf-8"))
    return loaded


def test_published_keystores_decrypt_to_their_keys(cases: dict[str, Any]) -> None:
    for name, case in cases.items():
        assert keystore.decrypt(case["json"], case["password"]).hex() == case["priv"], name
    assert len(cases) == CASES


def test_flipped_bit_or_wrong_password_is_refused(cases: dict[str, Any]) -> None:
    case = cases["mycrypto"]  # scrypt with N = 8,192 is fast enough to repeat
    attempts = 0
    for field in ("ciphertext", "mac"):
        document = json.loads(json.dumps(case["json"]))
        flipped = bytearray.fromhex(document["crypto"][field])
        flipped[0] ^= 1
        document["crypto"][field] = flipped.hex()
        with pytest.raises(BadKeystore):
            keystore.decrypt(document, case["password"])
        attempts += 1
    document = json.loads(json.dumps(case["json"]))
    salt = bytearray.fromhex(document["crypto"]["kdfparams"]["salt"])
    salt[-1] ^= 128
    document["crypto"]["kdfparams"]["salt"] = salt.hex()
    for candidate, password in (
        (document, case["password"]),
        (case["json"], case["password"] + "x"),
    ):
        with pytest.raises(BadKeystore):
            keystore.decrypt(candidate, password)
        attempts += 1
    assert attempts == 4
