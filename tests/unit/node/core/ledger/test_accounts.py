"""Tests for the cache of certified accounts, which looks up accounts only by their full id."""

from random import Random

import msgspec
import pytest

from tallystick.contracts.state import Account
from tallystick.node.core.ledger import accounts as room
from tallystick.node.core.ledger.accounts import AccountCache, AccountRow

ACCOUNT = b"\x07\x00\x01" + b"a" * 17


def encode_row(account: Account) -> bytes:
    return msgspec.msgpack.encode(AccountRow(5, account.seed, account.encode()))


def test_partial_account_id_finds_nothing() -> None:
    stored = encode_row(Account(1, 1, 0, 1, (bytes(33),), seed=bytes(16)))
    accounts = AccountCache({b"a" + ACCOUNT: stored, b"a": stored}.get)
    assert accounts.get_row(ACCOUNT) is not None
    for invalid_id in (b"", ACCOUNT[:1], ACCOUNT[:19], ACCOUNT + b"a"):
        assert accounts.get_row(invalid_id) is None


def build_account(number: int, balance_minor: int) -> Account:
    return Account(1, number, 0, 1, (bytes(33),), (("USD", balance_minor),), seed=bytes(16))


def test_evicted_account_is_reloaded_from_storage(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(room, "RECENT_ACCOUNTS_MAX", 16)
    by_id = {number.to_bytes(20, "big"): build_account(number, number) for number in range(17)}
    accounts = AccountCache(
        {b"a" + account_id: encode_row(account) for account_id, account in by_id.items()}.get
    )
    accounts.update(by_id)
    first_id = bytes(20)
    assert first_id not in accounts._changed_once
    assert len(accounts._changed_once) <= 16
    assert accounts.get(first_id) == by_id[first_id]


def test_frequently_changed_accounts_stay_cached(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(room, "RECENT_ACCOUNTS_MAX", 16)
    monkeypatch.setattr(room, "HOT_ACCOUNTS_MAX", 4)
    accounts = AccountCache(lambda _: None)
    account_ids = [number.to_bytes(20, "big") for number in range(100)]
    for balance_minor in (1, 2):
        accounts.update({account_ids[0]: build_account(0, balance_minor)})
    for number, account_id in enumerate(account_ids[1:], 1):
        accounts.update({account_id: build_account(number, 0)})
    assert accounts.get(account_ids[0]) == build_account(0, 2)
    assert accounts.get(account_ids[1]) is None  # evicted, and this test has no stored rows


def test_eviction_never_exposes_stale_account(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(room, "RECENT_ACCOUNTS_MAX", 2)
    monkeypatch.setattr(room, "HOT_ACCOUNTS_MAX", 2)
    rows: dict[bytes, bytes] = {}
    rng, expected = Random(1), dict[bytes, Account]()
    accounts = AccountCache(rows.get, lambda keys: {key: rows[key] for key in keys & rows.keys()})
    account_ids = [number.to_bytes(20, "big") for number in range(8)]
    for balance_minor in range(2_000):
        for account_id in rng.sample(account_ids, 3):
            assert accounts.get(account_id) == expected.get(account_id)
        accounts.prefetch(set(rng.sample(account_ids, 4)))
        for account_id in rng.sample(account_ids, 2):
            assert accounts.get(account_id) == expected.get(account_id)
        changed = {
            account_id: build_account(1, balance_minor) for account_id in rng.sample(account_ids, 2)
        }
        expected.update(changed)
        rows.update(
            {b"a" + account_id: encode_row(account) for account_id, account in changed.items()}
        )
        accounts.update(changed)
