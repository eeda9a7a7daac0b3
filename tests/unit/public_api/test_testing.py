"""Tests for the pytest fixture for application developers, covering four real nodes, a payment, a
stopped node and a receipt.
"""

import pytest

from tallystick import Expired, NotAccepted, Rejected, Settled, verify_receipt
from tallystick.testing import RunningNetwork, free_base_port

pytestmark = pytest.mark.allow_lag


async def test_app_pays_and_reads_balance(tallystick_latest_network: RunningNetwork) -> None:
    network = tallystick_latest_network
    async with network.wallet("central-bank") as issuer, network.wallet("bank-a") as bank:
        assert isinstance(await issuer.issue(bank.account, "100.00", "USD"), Settled)
        balance_before = (await bank.balance(confirmed=True)).amounts["USD"]
        paid = await bank.pay(network.account("bank-b"), "12.50", "USD", id="RENT-2025-04")
        assert isinstance(paid, Settled)
        assert verify_receipt(paid.receipt, network.file.genesis).ok
        assert balance_before - (await bank.balance()).amounts["USD"] == 12.5
        repeated = await bank.pay(network.account("bank-b"), "12.50", "USD", id="RENT-2025-04")
        assert repeated == paid
        unfunded = await bank.pay(network.account("bank-b"), "999999.00", "USD")
        assert isinstance(unfunded, Rejected)
        assert unfunded.reason.code == "INSUFFICIENT_FUNDS"
        accepted = await bank.pay(network.account("bank-b"), "1.00", "USD", wait="accepted")
        assert not isinstance(accepted, Rejected | Expired)
        with pytest.raises(NotAccepted):
            await bank.pay(network.account("bank-b"), "1.00", "GBP")


def test_blocking_wallet_works_without_event_loop(
    tallystick_latest_network: RunningNetwork,
) -> None:
    with tallystick_latest_network.blocking_wallet("central-bank") as issuer:
        outcome = issuer.issue(tallystick_latest_network.account("bank-c"), "5.00", "EUR")
        assert isinstance(outcome, Settled)
        assert issuer.fetch_outcome(outcome.reference.account, outcome.reference.id) == outcome
        running = [node.name for node in issuer.status() if node.status is not None]
        assert running == ["bank-a", "bank-b", "bank-c", "bank-d"], "the observer was not started"


async def test_wallet_keeps_working_with_one_node_down(
    tallystick_latest_network: RunningNetwork,
) -> None:
    network = tallystick_latest_network
    async with network.wallet("central-bank") as issuer:
        network.stop_node("bank-a")
        try:
            assert isinstance(await issuer.issue(network.account("bank-d"), "5.00", "EUR"), Settled)
        finally:
            network.start_node("bank-a")
        assert isinstance(await issuer.issue(network.account("bank-d"), "5.00", "EUR"), Settled)


def test_free_base_port_is_in_expected_range() -> None:
    assert free_base_port(10) in range(20_000, 32_000)


def test_free_base_port_never_repeats_ports(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("PYTEST_XDIST_WORKER_COUNT", "2")
    for worker, worker_range in (("gw0", range(20_000, 26_000)), ("gw1", range(26_000, 32_000))):
        monkeypatch.setenv("PYTEST_XDIST_WORKER", worker)
        bases = [free_base_port(11) for _ in range(60)]
        ports = {base + number for base in bases for number in range(11)}
        assert len(ports) == 60 * 11
        assert ports <= set(worker_range)
