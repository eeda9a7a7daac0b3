"""On real nodes, a leader transfers leadership before a graceful stop, and clients can make quorum
reads.
"""

import asyncio
from collections.abc import Iterator

import pytest

from localnet.waiting import wait_until
from tallystick.network.wire.ids import AccountId, NodeId, View
from tallystick.node.runtime.leadership import Leadership
from tallystick.testing import RunningNetwork
from tallystick.wallet.client import Wallet
from tallystick.wallet.core.outcomes import Settled
from tests.networks import read_status, run_network

PAYMENTS = 10
"""The number of payments settled before the stop, and again after it."""


@pytest.fixture(params=["pbft", "raft"], scope="module")
def network(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[RunningNetwork]:
    with run_network(
        tmp_path_factory.mktemp(request.param) / "network", engine=request.param
    ) as network:
        yield network


def wait_for_leader(network: RunningNetwork) -> str:
    """Wait until all validators agree on a leader, and return its name."""

    def find_leader() -> str | None:
        statuses = {name: read_status(network, name) for name in network.running}
        leaders = {(status.view, status.leader) for status in statuses.values()}
        leader_names = [name for name, status in statuses.items() if status.node == status.leader]
        if (
            len(leaders) == 1
            and len(leader_names) == 1
            and all(status.height > 1 for status in statuses.values())
        ):
            return leader_names[0]
        return None

    return wait_until(find_leader, "the members do not agree on a leader")


async def send_payments(wallet: Wallet, creditor: AccountId, count: int) -> None:
    """Make `count` payments in sequence and assert that each settles."""
    for _ in range(count):
        assert isinstance(await wallet.pay(creditor, "0.01", "USD"), Settled)


@pytest.fixture
def handover_results(monkeypatch: pytest.MonkeyPatch) -> list[bool]:
    """The result of each completed leadership transfer: whether another validator became leader."""
    results: list[bool] = []
    original_hand_over = Leadership.hand_over

    async def record_hand_over(self: Leadership, to: NodeId | None) -> bool:
        results.append(await original_hand_over(self, to))
        return results[-1]

    monkeypatch.setattr(Leadership, "hand_over", record_hand_over)
    return results


async def test_leader_transfers_leadership_before_graceful_stop(
    network: RunningNetwork, handover_results: list[bool]
) -> None:
    """No timeout is needed: the old leader already follows the new one when it disconnects."""
    first_leader = await asyncio.to_thread(wait_for_leader, network)
    bank = next(name for name in network.running if name != first_leader)
    async with (
        network.wallet("central-bank") as issuer,
        network.wallet(bank) as payer,
        network.wallet(bank) as second_payer,
    ):
        root = network.account(bank)
        await issuer.issue(root, "100.00", "USD")
        payee = network.account("central-bank")
        await asyncio.gather(
            *(send_payments(wallet, payee, PAYMENTS) for wallet in (payer, second_payer))
        )
        # On a busy machine, the leader may have changed during these payments.
        old_leader = await asyncio.to_thread(wait_for_leader, network)
        old_leader_driver = network.node(old_leader).driver
        view = old_leader_driver.status().view
        payment_tasks = [
            asyncio.create_task(send_payments(wallet, payee, PAYMENTS))
            for wallet in (payer, second_payer)
        ]
        await asyncio.to_thread(network.stop_node, old_leader)
        await asyncio.gather(*payment_tasks)
    assert handover_results == [True]
    final_status = old_leader_driver.status()
    assert final_status.view == View(view + 1), "one change of view, and no second one"
    assert final_status.leader not in (None, final_status.node)
    assert await asyncio.to_thread(wait_for_leader, network) != old_leader
    await asyncio.to_thread(network.start_node, old_leader)


@pytest.mark.allow_lag
async def test_confirmed_read_sees_latest_settled_payment(
    network: RunningNetwork,
) -> None:
    await asyncio.to_thread(wait_for_leader, network)
    async with network.wallet("central-bank") as issuer:
        for number in range(1, 9):
            await issuer.issue(network.account("bank-a"), "1.00", "EUR")
            async with network.wallet("bank-a") as reader:
                balance = await reader.balance(confirmed=True)
            assert balance.minor["EUR"] == 100 * number
