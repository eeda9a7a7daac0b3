"""Tests for the client certificate list. Each invalid entry is reported, and clients are identified
by their public key.
"""

from pathlib import Path

import pytest

from tallystick.network.transport.tls import create_tls_identity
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
def valid_entry(tmp_path: Path) -> str:
    return ENTRY.format(hash=create_tls_identity("t", tmp_path / "t.key", tmp_path / "t.crt").hex())


def load_from_text(folder: Path, text: str) -> object:
    path = folder / "principals.toml"
    path.write_text(text)
    return load_principals(path)


def test_listed_certificate_becomes_principal(tmp_path: Path, valid_entry: str) -> None:
    (tmp_path / "principals.toml").write_text(valid_entry)
    (entry,) = load_principals(tmp_path / "principals.toml")
    assert entry.principal.name == "key:treasury"
    assert entry.principal.scopes == frozenset({Scope.SUBMIT, Scope.READ_OWN})
    assert entry.principal.participant == 2


def test_certificate_can_be_bound_to_accounts(tmp_path: Path, valid_entry: str) -> None:
    bound_entry = (
        valid_entry.replace('"read:own"', '"read:accounts"') + f'accounts = ["{"ab" * 20}"]\n'
    )
    (tmp_path / "principals.toml").write_text(bound_entry)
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
def test_invalid_entry_gives_clear_error(
    tmp_path: Path, valid_entry: str, old: str, new: str, sentence: str
) -> None:
    with pytest.raises(ValueError, match=f"principal 0: .*{sentence}"):
        load_from_text(tmp_path, valid_entry.replace(old, new))


@pytest.mark.control("PCI 8.2.1", "two users cannot share a key")
def test_duplicate_key_is_refused(tmp_path: Path, valid_entry: str) -> None:
    with pytest.raises(ValueError, match="two principals have the same key"):
        load_from_text(tmp_path, valid_entry + valid_entry.replace("treasury", "desk"))


def test_principal_count_is_limited(tmp_path: Path) -> None:
    with pytest.raises(ValueError, match="at most"):
        load_from_text(tmp_path, "[[principal]]\n" * (bounds.PRINCIPALS_MAX + 1))


def test_empty_list_is_accepted(tmp_path: Path) -> None:
    assert load_from_text(tmp_path, "") == ()
