"""Below the required protocol level, the wallet sends only what an older network needs."""

import asyncio
from typing import Any

import pytest

from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import NO_ACCOUNT, Change, Issue, NewRole, NewTier
from tallystick.wallet.client import Wallet
from tallystick.wallet.core.outcomes import Settled
from tallystick.wallet.core.required_level import REQUIRED_LEVEL, describe_required_upgrade
from tallystick.wallet.core.signed_transaction import Signed
from tallystick.wallet.core.tx_builder import build_envelope
from tallystick.wallet.errors import NotSent, OutcomeUnknown
from tallystick.wallet.submission.level_guard import is_allowed_at_every_level
from tests.unit.wallet.fake_cluster import LONG_TIMEOUTS, FakeCluster, fake_cluster, make_transfer
from tests.unit.wallet.fake_node import settle_all

__all__ = ["fake_cluster"]  # pytest fixture


async def start(cluster: FakeCluster, *levels: int) -> Wallet:
    wallet = await cluster.start(*[settle_all] * 4, timeouts=LONG_TIMEOUTS)
    for node, level in zip(cluster.nodes, levels, strict=True):
        node.says = {"level": level}
    return wallet


def make_envelope(wallet: Wallet, number: int = 0) -> Any:
    return build_envelope(wallet.terms, wallet.account, bytes([number]) * 32, wallet.now_ms(), None)


def sign_issue(wallet: Wallet, cluster: FakeCluster, number: int) -> Signed:
    fields = {"creditor": cluster.creditor, "asset": "USD", "amount_minor": 1}
    return wallet.sign(Issue(*make_envelope(wallet, number), **fields))


def count_status_requests(cluster: FakeCluster) -> int:
    return sum(node.status_requests for node in cluster.nodes)


async def test_older_network_gets_transfers_only_until_it_is_raised(
    fake_cluster: FakeCluster,
) -> None:
    wallet = await start(fake_cluster, 9, 9, 9, 9)
    with pytest.raises(NotSent) as refusal:
        await wallet.pay(fake_cluster.creditor, "1.00", "USD", allow_hold=True)
    assert refusal.value.reason is RejectReason.NOT_AT_THIS_LEVEL
    assert refusal.value.detail == describe_required_upgrade(9)
    assert not fake_cluster.submitted
    assert await wallet.pay(fake_cluster.creditor, "1.00", "USD")
    fake_cluster.nodes[3].says = {}  # the other nodes lag or lie
    assert await wallet.pay(fake_cluster.creditor, "1.00", "USD", allow_hold=True)


async def test_level_costs_no_request_per_payment(fake_cluster: FakeCluster) -> None:
    wallet = await start(fake_cluster, *[REQUIRED_LEVEL] * 4)
    await wallet.pay(fake_cluster.creditor, "1.00", "USD")
    assert count_status_requests(fake_cluster) == 0
    for _ in range(2):
        payments = (wallet.issue(fake_cluster.creditor, "1.00", "USD") for _ in range(10))
        assert all(await asyncio.gather(*payments))
    assert 1 <= count_status_requests(fake_cluster) <= 4


async def test_connected_wallet_does_not_ask_again(fake_cluster: FakeCluster) -> None:
    wallet = await start(fake_cluster, *[REQUIRED_LEVEL] * 4)
    await wallet.reader.greet()
    assert await wallet.issue(fake_cluster.creditor, "1.00", "USD")
    assert count_status_requests(fake_cluster) == 1


async def test_earlier_transaction_keeps_its_outcome(fake_cluster: FakeCluster) -> None:
    wallet = await start(fake_cluster, 9, 9, 9, 9)
    paid = sign_issue(wallet, fake_cluster, 1)
    fake_cluster.ledger.add_block([paid.raw])
    assert isinstance(await wallet.send(paid), Settled)
    assert isinstance(await wallet.send_idempotent(paid), Settled)
    fake_cluster.now_ms += 1_000  # the same payment, signed again with a later deadline
    draft = Issue(
        *make_envelope(wallet, 1), creditor=fake_cluster.creditor, asset="USD", amount_minor=1
    )
    repeated = await wallet.send_once(draft)
    assert isinstance(repeated, Settled)
    assert repeated.settled_before
    assert len(fake_cluster.ledger.receipts) == 1


async def test_signed_transaction_is_refused_only_if_no_node_knows_it(
    fake_cluster: FakeCluster,
) -> None:
    wallet = await start(fake_cluster, 9, 9, 9, 9)
    signed = sign_issue(wallet, fake_cluster, 1)
    with pytest.raises(NotSent) as refusal:
        await wallet.send(signed)
    assert refusal.value.reference == signed.reference
    for node in fake_cluster.nodes:
        node.denies = True
    with pytest.raises(OutcomeUnknown, match="protocol level 9"):
        await wallet.send(signed)
    assert not fake_cluster.submitted


async def test_bulk_submission_refuses_each_new_transaction_alone(
    fake_cluster: FakeCluster,
) -> None:
    wallet = await start(fake_cluster, 9, 9, 9, 9)
    new, paid, in_flight = (sign_issue(wallet, fake_cluster, number) for number in (1, 2, 3))
    fake_cluster.ledger.add_block([paid.raw])
    transfer, reported = wallet.sign(make_transfer(wallet, fake_cluster)), {}
    results = await wallet.submit_many(
        [new, paid, in_flight, transfer], sent_before=frozenset({2}), ended=reported.__setitem__
    )
    assert [type(result) for result in results] == [NotSent, Settled, Settled, Settled]
    assert reported == dict(enumerate(results))
    assert new.raw not in fake_cluster.submitted


async def test_only_a_takeover_changes_a_role(fake_cluster: FakeCluster) -> None:
    wallet = await start(fake_cluster, 9, 9, 9, 9)

    def is_allowed(role: str, holder: bytes, *tiers: NewTier) -> bool:
        roles = (NewRole(role, holder, 0, bytes(32)),)
        return is_allowed_at_every_level(Change(*make_envelope(wallet), (), tiers, (), roles))

    assert is_allowed("governor", wallet.account)
    assert not is_allowed("governor", fake_cluster.creditor)
    assert not is_allowed("successor", wallet.account)
    assert not is_allowed("governor", wallet.account, NewTier(NO_ACCOUNT, 1, bytes(32)))
