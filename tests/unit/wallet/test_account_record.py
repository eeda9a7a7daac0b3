"""The wallet decodes account records in the format that the ledger writes."""

import pytest

from tallystick.contracts.aml.rolling_window import Window
from tallystick.contracts.state import Account, account_key
from tallystick.network.wire.errors import Refused
from tallystick.wallet.core import account_record
from tests.unit.wallet.networks import small_network

KEYS = tuple(sorted(signer.key for signer in small_network().signers))


def test_a_record_of_the_ledger_is_read_whole() -> None:
    account = Account(
        7, 3, 2, 2, KEYS, (("EUR", 0), ("USD", 2**63 - 1)), (("USD", Window(500_000, 12, 0)),)
    )
    read = account_record.read(account.encode())
    assert (read.participant, read.serial, read.tier, read.threshold) == (7, 3, 2, 2)
    assert read.keys == KEYS
    assert tuple(read.balances) == account.balances
    assert account_record.account_key(bytes(20)) == account_key(bytes(20))


def test_an_account_whose_payments_have_waited_says_how_many() -> None:
    plain = Account(7, 3, 2, 2, KEYS, (("USD", 5),))
    waited = Account(7, 3, 2, 2, KEYS, (("USD", 5),), began=3, ended=1)
    read = account_record.read(waited.encode())
    assert (read.began, read.ended, read.balances) == (3, 1, (("USD", 5),))
    assert Account.decode(waited.encode(), b"") == waited
    zeros = b"\x9a" + plain.encode()[1:] + b"\0\0"
    with pytest.raises(Refused):
        Account.decode(zeros, b"")


def test_what_is_no_record_is_not_guessed_at() -> None:
    good = Account(7, 3, 2, 2, KEYS, (("USD", 5),)).encode()
    for bad in (
        b"",
        good[:-1],
        good + b"\0",
        b"\x98\x02" + good[2:],
        bytes(account_record.RECORD_BYTES_MAX + 1),
    ):
        with pytest.raises(Refused):
            account_record.read(bad)
