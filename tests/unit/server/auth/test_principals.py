"""Tests for the client certificate list. Each invalid entry is reported, and clients are identified
by their public key.
"""

from pathlib import Path

import pytest

from tallystick.network.transport.tls import make_identity
from tallystick.server import bounds
from tallystick.server.auth.tokens import Scope
from tallystick.server.http.access_control import load_principals

ENTRY = """
[[principal]]
name = "treasury"
certificate = "t.crt"
key_hash = "{hash}"
scopes = ["submit", "read:own"]
participant = 2
"""


@pytest.fixture
def good(tmp_path: Path) -> str:
    return ENTRY.format(hash=make_identity("t", tmp_path / "t.key", tmp_path / "t.crt").hex())


def load(folder: Path, text: str) -> object:
    path = folder / "principals.toml"
    path.write_text(text)
    return load_principals(path)


def test_a_listed_certificate_is_a_principal(tmp_path: Path, good: str) -> None:
    (tmp_path / "principals.toml").write_text(good)
    (entry,) = load_principals(tmp_path / "principals.toml")
    assert entry.principal.name == "key:treasury"
    assert entry.principal.scopes == frozenset({Scope.SUBMIT, Scope.READ_OWN})
    assert entry.principal.participant == 2


def test_a_certificate_may_be_bound_to_single_accounts(tmp_path: Path, good: str) -> None:
    bound = good.replace('"read:own"', '"read:accounts"') + f'accounts = ["{"ab" * 20}"]\n'
    (tmp_path / "principals.toml").write_text(bound)
    (entry,) = load_principals(tmp_path / "principals.toml")
    assert entry.principal.accounts == {b"\xab" * 20}


@pytest.mark.parametrize(
    ("old", "new", "sentence"),
    [
        ('name = "treasury"', "", "name is missing"),
        ('key_hash = "', 'key_hash = "00', "does not match the certificate"),
        ('"read:own"', '"read:everything"', "scopes must be a"),
        ('["submit", "read:own"]', '"submit"', "scopes must be a"),
        ("participant = 2", 'participant = "2"', "participant must be a number"),
        ("participant = 2", "tier = 2", "unknown field tier"),
        ('"read:own"', '"read:accounts"', "`accounts` must list"),
    ],
)
def test_a_wrong_line_is_named(
    tmp_path: Path, good: str, old: str, new: str, sentence: str
) -> None:
    with pytest.raises(ValueError, match=f"principal 0: .*{sentence}"):
        load(tmp_path, good.replace(old, new))


@pytest.mark.control("PCI 8.2.1", "two users cannot share a key")
def test_one_key_is_one_principal(tmp_path: Path, good: str) -> None:
    with pytest.raises(ValueError, match="two principals have the same key"):
        load(tmp_path, good + good.replace("treasury", "desk"))


def test_the_list_is_bounded(tmp_path: Path) -> None:
    with pytest.raises(ValueError, match="at most"):
        load(tmp_path, "[[principal]]\n" * (bounds.PRINCIPALS_MAX + 1))


def test_an_empty_list_is_fine(tmp_path: Path) -> None:
    assert load(tmp_path, "") == ()
