"""Tests that an Ethereum address resolves to exactly one account or fails with an error that
explains why.
"""

import pytest

from tallystick.network.ethereum.addresses import (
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


def test_account_address_takes_precedence_over_spending_key_address() -> None:
    reads = FakeReads(holders=[FIRST, SECOND], keys={KEY: [FIRST, SECOND]})
    assert resolve_payee(reads, KEY) == FIRST
    assert resolve_payee(reads, SECOND.address) == SECOND
    assert resolve_payee(reads, FIRST.account) == FIRST  # the account id also works


def test_new_key_resolves_to_its_only_account() -> None:
    reads = FakeReads(holders=[FIRST, SECOND], keys={OTHER_KEY: [SECOND]})
    assert resolve_payee(reads, OTHER_KEY) == SECOND
    assert resolve_payer(reads, OTHER_KEY) == SECOND


def test_ambiguous_address_error_lists_accounts() -> None:
    reads = FakeReads(holders=[FIRST, SECOND], keys={OTHER_KEY: [FIRST, SECOND]})
    for resolve in (resolve_payee, resolve_payer):
        with pytest.raises(RpcError, match=r"matches 2 accounts.*0x0101.*0xa2A2"):
            resolve(reads, OTHER_KEY)


def test_shared_key_pays_from_account_with_its_address() -> None:
    reads = FakeReads(holders=[FIRST, SECOND], keys={KEY: [FIRST, SECOND]})
    assert resolve_payer(reads, KEY) == FIRST


def test_address_with_reassigned_key_is_ambiguous() -> None:
    """An attacker could open an account with the victim's key and then replace that key with their
    own.
    """
    reads = FakeReads(holders=[FIRST, SECOND], keys={KEY: [SECOND], OTHER_KEY: [FIRST]})
    with pytest.raises(RpcError, match="matches 2 accounts"):
        resolve_payee(reads, KEY)
    assert resolve_payee(reads, FIRST.account) == FIRST
    moved = FakeReads(holders=[FIRST], keys={OTHER_KEY: [FIRST]})
    assert resolve_payee(moved, KEY) == FIRST  # replacing the keys does not change the address


def test_unknown_address_cannot_pay_or_be_paid() -> None:
    assert resolve_address(FakeReads(), UNKNOWN_ADDRESS) is None
    with pytest.raises(RpcError, match="bank to open an account") as raised:
        resolve_payee(FakeReads(), UNKNOWN_ADDRESS)
    assert raised.value.code == REVERTED
    with pytest.raises(RpcError, match="is not the sole signer of any account"):
        resolve_payer(FakeReads(), UNKNOWN_ADDRESS)
