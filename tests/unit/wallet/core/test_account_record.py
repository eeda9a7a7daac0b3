"""The wallet decodes account records in the format that the ledger writes."""

import pytest

from tallystick.contracts.aml.rolling_window import Window
from tallystick.contracts.state import Account, account_key
from tallystick.network.wire.errors import Refused
from tallystick.wallet.core import account_record
from tests.unit.wallet.networks import small_network

KEYS = tuple(sorted(signer.key for signer in small_network().signers))


def test_ledger_account_record_is_decoded() -> None:
    account = Account(
        7, 3, 2, 2, KEYS, (("EUR", 0), ("USD", 2**63 - 1)), (("USD", Window(500_000, 12, 0)),)
    )
    record = account_record.decode_account_record(account.encode())
    assert (record.participant, record.serial, record.tier, record.threshold) == (7, 3, 2, 2)
    assert record.keys == KEYS
    assert tuple(record.balances) == account.balances
    assert account_record.account_key(bytes(20)) == account_key(bytes(20))


def test_record_includes_held_payment_counters() -> None:
    plain = Account(7, 3, 2, 2, KEYS, (("USD", 5),))
    with_holds = Account(7, 3, 2, 2, KEYS, (("USD", 5),), began=3, ended=1)
    record = account_record.decode_account_record(with_holds.encode())
    assert (record.began, record.ended, record.balances) == (3, 1, (("USD", 5),))
    assert Account.decode(with_holds.encode(), b"") == with_holds
    non_canonical = b"\x9a" + plain.encode()[1:] + b"\0\0"
    with pytest.raises(Refused):
        Account.decode(non_canonical, b"")


def test_malformed_record_is_refused() -> None:
    valid = Account(7, 3, 2, 2, KEYS, (("USD", 5),)).encode()
    for malformed in (
        b"",
        valid[:-1],
        valid + b"\0",
        b"\x98\x02" + valid[2:],
        bytes(account_record.RECORD_BYTES_MAX + 1),
    ):
        with pytest.raises(Refused):
            account_record.decode_account_record(malformed)
