"""Tests for the cache of certified accounts, which looks up accounts only by their full id."""

from random import Random

import msgspec
import pytest

from tallystick.contracts.state import Account
from tallystick.node.core.ledger import accounts as room
from tallystick.node.core.ledger.accounts import AccountRow, Accounts

ACCOUNT = b"\x07\x00\x01" + b"a" * 17


def row_of(account: Account) -> bytes:
    return msgspec.msgpack.encode(AccountRow(5, account.seed, account.encode()))


def test_part_of_an_account_names_none() -> None:
    stored = row_of(Account(1, 1, 0, 1, (bytes(33),), seed=bytes(16)))
    accounts = Accounts({b"a" + ACCOUNT: stored, b"a": stored}.get)
    assert accounts.row(ACCOUNT) is not None
    for asked in (b"", ACCOUNT[:1], ACCOUNT[:19], ACCOUNT + b"a"):
        assert accounts.row(asked) is None


def opened(number: int, balance_minor: int) -> Account:
    return Account(1, number, 0, 1, (bytes(33),), (("USD", balance_minor),), seed=bytes(16))


def test_what_is_forgotten_comes_back_from_its_row(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(room, "LATELY_MAX", 16)
    many = {number.to_bytes(20, "big"): opened(number, number) for number in range(17)}
    accounts = Accounts({b"a" + name: row_of(each) for name, each in many.items()}.get)
    accounts.update(many)
    first = bytes(20)
    assert first not in accounts._changed
    assert len(accounts._changed) <= 16
    assert accounts.get(first) == many[first]


def test_busy_accounts_stay_while_others_pass(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(room, "LATELY_MAX", 16)
    monkeypatch.setattr(room, "BUSY_MAX", 4)
    accounts = Accounts(lambda _: None)
    names = [number.to_bytes(20, "big") for number in range(100)]
    for balance_minor in (1, 2):
        accounts.update({names[0]: opened(0, balance_minor)})
    for number, name in enumerate(names[1:], 1):
        accounts.update({name: opened(number, 0)})
    assert accounts.get(names[0]) == opened(0, 2)
    assert accounts.get(names[1]) is None  # evicted, and this test has no stored rows


def test_no_older_version_comes_back_when_a_newer_one_is_forgotten(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(room, "LATELY_MAX", 2)
    monkeypatch.setattr(room, "BUSY_MAX", 2)
    rows: dict[bytes, bytes] = {}
    random, now = Random(1), dict[bytes, Account]()
    accounts = Accounts(rows.get, lambda keys: {key: rows[key] for key in keys & rows.keys()})
    names = [number.to_bytes(20, "big") for number in range(8)]
    for balance_minor in range(2_000):
        for name in random.sample(names, 3):
            assert accounts.get(name) == now.get(name)
        accounts.fetch(set(random.sample(names, 4)))
        for name in random.sample(names, 2):
            assert accounts.get(name) == now.get(name)
        changed = {name: opened(1, balance_minor) for name in random.sample(names, 2)}
        now.update(changed)
        rows.update({b"a" + name: row_of(each) for name, each in changed.items()})
        accounts.update(changed)
