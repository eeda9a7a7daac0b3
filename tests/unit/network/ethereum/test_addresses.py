"""Tests that an Ethereum address resolves to exactly one account or fails with an error that
explains why.
"""

import pytest

from tallystick.network.ethereum.addresses import (
    MATCHES_MAX,
    Holder,
    resolve_address,
    resolve_payee,
    resolve_payer,
)
from tallystick.network.ethereum.errors import REVERTED, RpcError
from tests.unit.network.ethereum.ledger import FakeReads

KEY, OTHER_KEY, UNKNOWN_ADDRESS = b"\x01" * 20, b"\x02" * 20, b"\x09" * 20
FIRST = Holder(b"\xa1" * 20, KEY)
"""The first account opened with `KEY`, so it has that key's address."""
SECOND = Holder(b"\xa2" * 20, b"\xa2" * 20)
"""A later account with the same key, so its address is its account id."""


@pytest.mark.parametrize("spendable", [[FIRST, SECOND], [SECOND]])
def test_key_address_is_paid_where_its_key_has_paid(spendable: list[Holder]) -> None:
    """Another bank has opened the first account, and may have replaced its keys since."""
    reads = FakeReads(holders=[FIRST, SECOND], keys={KEY: spendable}, used=[(KEY, SECOND)])
    assert resolve_payee(reads, KEY) == resolve_address(reads, KEY) == SECOND


@pytest.mark.parametrize(
    ("holders", "used"),
    [([FIRST], []), ([FIRST, SECOND], []), ([FIRST, SECOND], [FIRST, SECOND])],
)
def test_only_the_account_id_is_payable_without_exactly_one_used_account(holders, used) -> None:
    reads = FakeReads(holders=holders, keys={KEY: holders}, used=[(KEY, holder) for holder in used])
    with pytest.raises(RpcError, match="Ask the payee for their account id") as raised:
        resolve_payee(reads, KEY)
    assert raised.value.code == REVERTED
    assert [resolve_payee(reads, holder.account) for holder in holders] == holders
    assert resolve_address(reads, KEY) == FIRST


def test_key_that_has_moved_to_another_account_is_not_paid_at_its_former_one() -> None:
    """The key's owner signed for a company, and now has only an account of their own."""
    used = [(KEY, FIRST)]
    with pytest.raises(RpcError, match="Ask the payee for their account id"):
        resolve_payee(FakeReads(holders=[FIRST, SECOND], keys={KEY: [SECOND]}, used=used), KEY)
    assert resolve_payee(FakeReads(holders=[FIRST], used=used), KEY) == FIRST


def test_key_with_too_many_accounts_is_not_payable() -> None:
    holders = [Holder(bytes([0xB0 + index]) * 20, b"") for index in range(MATCHES_MAX + 1)]
    used = [(KEY, holders[0])]
    assert resolve_payee(FakeReads(keys={KEY: holders[:-1]}, used=used), KEY) == holders[0]
    with pytest.raises(RpcError, match="account id"):
        resolve_payee(FakeReads(keys={KEY: holders}, used=used), KEY)


def test_new_key_resolves_to_its_only_account() -> None:
    reads = FakeReads(holders=[FIRST, SECOND], keys={OTHER_KEY: [SECOND]})
    assert resolve_address(reads, OTHER_KEY) == resolve_payer(reads, OTHER_KEY) == SECOND


def test_ambiguous_address_error_lists_accounts() -> None:
    reads = FakeReads(holders=[FIRST, SECOND], keys={OTHER_KEY: [FIRST, SECOND]})
    for resolve in (resolve_address, resolve_payer):
        with pytest.raises(RpcError, match=r"matches 2 accounts.*0x0101.*0xa2A2"):
            resolve(reads, OTHER_KEY)


def test_shared_key_pays_from_the_callers_account_and_then_from_that_with_its_address() -> None:
    reads = FakeReads(holders=[FIRST, SECOND], keys={KEY: [FIRST, SECOND]})
    assert resolve_payer(reads, KEY) == FIRST
    reads.callers_accounts = [SECOND]
    assert resolve_payer(reads, KEY) == SECOND


def test_unknown_address_cannot_pay_or_be_paid() -> None:
    assert resolve_address(FakeReads(), UNKNOWN_ADDRESS) is None
    with pytest.raises(RpcError, match="No account has the address") as raised:
        resolve_payee(FakeReads(), UNKNOWN_ADDRESS)
    assert raised.value.code == REVERTED
    with pytest.raises(RpcError, match="is not the sole signer of any account"):
        resolve_payer(FakeReads(), UNKNOWN_ADDRESS)
