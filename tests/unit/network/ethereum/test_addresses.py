"""Tests that an Ethereum address resolves to exactly one account or fails with an error that
explains why.
"""

import pytest

from tallystick.network.ethereum.addresses import Holder, payee_at, payer_of, resolve_address
from tallystick.network.ethereum.errors import REVERTED, RpcError
from tests.unit.network.ethereum.ledger import Shelf

KEY, OTHER_KEY, STRANGER = b"\x01" * 20, b"\x02" * 20, b"\x09" * 20
FIRST = Holder(b"\xa1" * 20, KEY)
"""The first account opened with `KEY`, so it has that key's address."""
SECOND = Holder(b"\xa2" * 20, b"\xa2" * 20)
"""A later account with the same key, so its address is its account id."""


def test_an_accounts_own_address_comes_before_what_its_key_can_spend() -> None:
    shelf = Shelf(holders=[FIRST, SECOND], keys={KEY: [FIRST, SECOND]})
    assert payee_at(shelf, KEY) == FIRST
    assert payee_at(shelf, SECOND.address) == SECOND
    assert payee_at(shelf, FIRST.account) == FIRST  # the account id also works


def test_a_new_keys_address_finds_the_one_account_that_it_spends_from() -> None:
    shelf = Shelf(holders=[FIRST, SECOND], keys={OTHER_KEY: [SECOND]})
    assert payee_at(shelf, OTHER_KEY) == SECOND
    assert payer_of(shelf, OTHER_KEY) == SECOND


def test_several_accounts_are_named_instead_of_guessing() -> None:
    shelf = Shelf(holders=[FIRST, SECOND], keys={OTHER_KEY: [FIRST, SECOND]})
    for question in (payee_at, payer_of):
        with pytest.raises(RpcError, match=r"matches 2 accounts.*0x0101.*0xa2A2"):
            question(shelf, OTHER_KEY)


def test_a_key_of_several_accounts_pays_from_the_one_whose_address_it_is() -> None:
    shelf = Shelf(holders=[FIRST, SECOND], keys={KEY: [FIRST, SECOND]})
    assert payer_of(shelf, KEY) == FIRST


def test_an_address_whose_key_has_moved_on_is_not_paid_by_guess() -> None:
    """An attacker could open an account with the victim's key and then replace that key with their
    own.
    """
    shelf = Shelf(holders=[FIRST, SECOND], keys={KEY: [SECOND], OTHER_KEY: [FIRST]})
    with pytest.raises(RpcError, match="matches 2 accounts"):
        payee_at(shelf, KEY)
    assert payee_at(shelf, FIRST.account) == FIRST
    moved = Shelf(holders=[FIRST], keys={OTHER_KEY: [FIRST]})
    assert payee_at(moved, KEY) == FIRST  # replacing the keys does not change the address


def test_nobody_is_paid_at_an_unknown_address() -> None:
    assert resolve_address(Shelf(), STRANGER) is None
    with pytest.raises(RpcError, match="bank to open an account") as refused:
        payee_at(Shelf(), STRANGER)
    assert refused.value.code == REVERTED
    with pytest.raises(RpcError, match="is not the sole signer of any account"):
        payer_of(Shelf(), STRANGER)
