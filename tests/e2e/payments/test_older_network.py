"""A network below the required protocol level can move and stop money, and can be raised.

`tests/unit/public_api/test_members.py` replaces a dead validator at level 1.
"""

from pathlib import Path

import pytest

from tallystick import Interim, LocalSigner, Rejected, RestrictionFlag, Settled, verify_receipt
from tallystick.errors import NotSent
from tallystick.wallet.core.required_level import REQUIRED_LEVEL, describe_required_upgrade
from tests.networks import run_network, sending_at_any_level

CUSTOMER = LocalSigner(bytes([7]) * 32)


def test_level_1_network_transfers_and_replaces_keys_until_it_is_raised(tmp_path: Path) -> None:
    with run_network(tmp_path / "network", members=1, level=1) as network:
        account = network.open_account("bank-a", CUSTOMER)
        network.fund(account, "10.00")
        with (
            network.blocking_wallet("central-bank") as issuer,
            network.blocking_wallet("bank-a", account, CUSTOMER) as customer,
        ):
            with pytest.raises(NotSent) as refusal:
                issuer.issue(account, "1.00", "USD", id="issue-1")
            assert refusal.value.detail == describe_required_upgrade(1)
            paid = customer.pay(network.account("bank-b"), "4.00", "USD")
            assert isinstance(paid, Settled)
            assert verify_receipt(paid.receipt, network.file.genesis).ok
            assert str(customer.balance().amounts["USD"]) == "6.00"
            assert str(customer.limits())
            assert customer.replace_keys([LocalSigner(bytes([8]) * 32).key])
            network.raise_to_latest_level()
            assert issuer.level().level == REQUIRED_LEVEL
            assert issuer.issue(account, "1.00", "USD", id="issue-1")


@pytest.mark.parametrize("level", [4, 9])
def test_older_network_restricts_accounts_and_ends_holds(tmp_path: Path, level: int) -> None:
    limit = {"asset": "USD", "tier": 1, "one_payment": "1.00", "review_limit": "100.00"}
    with run_network(tmp_path / "network", members=1, level=level) as network:
        account, payee = network.open_account("bank-a", CUSTOMER), network.account("bank-b")
        network.fund(account, "20.00")
        with sending_at_any_level():
            with network.blocking_wallet("central-bank") as governor:
                assert governor.apply_change({"limit": [limit]})
            with network.blocking_wallet("bank-a", account, CUSTOMER) as customer:
                held = [customer.pay(payee, "5.00", "USD", id=n, allow_hold=True) for n in "abc"]
        with (
            network.blocking_wallet("bank-a") as bank,
            network.blocking_wallet("bank-a", account, CUSTOMER) as customer,
        ):
            retried = customer.pay(payee, "5.00", "USD", id="a", allow_hold=True)
            assert isinstance(retried, Interim), "a held payment is not reported as unsent"
            assert bank.release(held[0])
            assert bank.deny(held[1])
            assert customer.cancel(held[2])
            outcomes = [type(customer.wait_for_outcome(payment)) for payment in held]
            assert outcomes == [Settled, Rejected, Rejected]
            assert bank.restrict(account, RestrictionFlag.NO_DEBITS)
            assert isinstance(customer.pay(payee, "0.50", "USD"), Rejected)


def test_older_network_suspends_a_bank(tmp_path: Path) -> None:
    with run_network(tmp_path / "network", members=1, level=7) as network:
        network.fund(network.account("bank-b"), "10.00")
        with network.blocking_wallet("central-bank") as governor:
            assert governor.suspend_bank("bank-b")
            with pytest.raises(NotSent, match="protocol level 7"):
                governor.reinstate_bank("bank-b")
        with network.blocking_wallet("bank-b") as bank:
            assert isinstance(bank.pay(network.account("bank-c"), "1.00", "USD"), Rejected)
