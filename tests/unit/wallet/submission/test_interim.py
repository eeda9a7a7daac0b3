"""A payment queued for funds has a valid interim receipt, which the wallet never treats as
final.
"""

import dataclasses
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from msgspec.structs import replace

from localnet.waiting import TIMEOUT_S
from tallystick.network.wire.ids import TxDigest
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions.codec import decode
from tallystick.wallet.core.outcomes import Interim, Settled, is_final
from tallystick.wallet.core.signed_transaction import encode_signed
from tallystick.wallet.errors import OutcomeUnknown, Untrusted
from tallystick.wallet.submission.retry import resolve_outcome_after_deadline
from tallystick.wallet.verification.receipt_outcomes import outcome_from_receipt
from tests.unit.wallet.fake_cluster import SHORT_TIMEOUTS, FakeCluster
from tests.unit.wallet.fake_node import queue_all, reject_with, settle_all
from tests.unit.wallet.networks import small_network

LONG_TIMEOUTS = dataclasses.replace(SHORT_TIMEOUTS, answer_s=30.0)
"""Timeouts long enough that no response is missed on a busy machine."""


@pytest.fixture
async def fake_cluster(tmp_path: Path) -> AsyncIterator[FakeCluster]:
    instance = FakeCluster(small_network(), tmp_path)
    yield instance
    await instance.stop()


async def test_pay_does_not_return_interim_outcome_as_final(fake_cluster: FakeCluster) -> None:
    wallet = await fake_cluster.start(queue_all, timeouts=LONG_TIMEOUTS)
    with pytest.raises(OutcomeUnknown, match="as of height 1 it is queued") as exc_info:
        await wallet.pay(fake_cluster.creditor, "4.00", "USD", timeout_s=0.1)
    assert len(set(fake_cluster.submitted)) == 1
    assert exc_info.value.reference.digest == wallet.digester.digest(
        decode(fake_cluster.submitted[0])
    )


async def test_pay_waits_for_final_receipt(fake_cluster: FakeCluster) -> None:
    """One node keeps returning the interim receipt, while another has the final one."""
    wallet = await fake_cluster.start(queue_all, settle_all, timeouts=LONG_TIMEOUTS)
    fake_cluster.nodes[1].ledger = type(fake_cluster.ledger)(fake_cluster.network, height=1)
    assert isinstance(await wallet.pay(fake_cluster.creditor, "4.00", "USD"), Settled)


async def test_waiting_for_acceptance_returns_interim_outcome(fake_cluster: FakeCluster) -> None:
    wallet = await fake_cluster.start(queue_all, timeouts=LONG_TIMEOUTS)
    outcome = await wallet.pay(fake_cluster.creditor, "4.00", "USD", wait="accepted")
    assert isinstance(outcome, Interim)
    assert not is_final(outcome)


async def test_queued_payment_past_deadline_is_not_expired(fake_cluster: FakeCluster) -> None:
    """The payment was ordered in time. Every validator reports a later block and the interim
    receipt.
    """
    wallet = await fake_cluster.start(
        queue_all, queue_all, queue_all, queue_all, timeouts=LONG_TIMEOUTS
    )
    with pytest.raises(OutcomeUnknown):
        await wallet.pay(fake_cluster.creditor, "4.00", "USD", id="INV-1", timeout_s=0.1)
    signed = encode_signed(decode(fake_cluster.submitted[0]), wallet.digester)
    fake_cluster.ledger.time_ms = signed.valid_until_ms + 1
    assert await resolve_outcome_after_deadline(wallet.endpoints, wallet.checker, signed) is None


async def test_resolve_returns_interim_outcome_unless_given_transaction(
    fake_cluster: FakeCluster,
) -> None:
    wallet = await fake_cluster.start(queue_all, timeouts=LONG_TIMEOUTS)
    with pytest.raises(OutcomeUnknown):
        await wallet.pay(fake_cluster.creditor, "4.00", "USD", id="INV-1", timeout_s=0.1)
    outcome = await wallet.fetch_outcome(wallet.account, "INV-1")
    assert isinstance(outcome, Interim)
    assert (outcome.state, outcome.reason) == ("queued", RejectReason.INSUFFICIENT_FUNDS)
    transaction = decode(fake_cluster.submitted[0])
    with pytest.raises(OutcomeUnknown, match="as of height 1 it is queued"):
        await wallet.fetch_outcome(wallet.account, "INV-1", transaction=transaction, timeout_s=0.1)
    fake_cluster.ledger.receipts.clear()
    fake_cluster.ledger.add_block([fake_cluster.submitted[0]])
    final_outcome = await wallet.fetch_outcome(
        wallet.account, "INV-1", transaction=transaction, timeout_s=TIMEOUT_S
    )
    assert isinstance(final_outcome, Settled)


async def test_lagging_node_does_not_hide_final_outcome(
    fake_cluster: FakeCluster,
) -> None:
    wallet = await fake_cluster.start(queue_all, settle_all, timeouts=LONG_TIMEOUTS)
    await wallet.pay(fake_cluster.creditor, "4.00", "USD", id="INV-1", wait="accepted")
    newer_ledger = fake_cluster.nodes[1].ledger = type(fake_cluster.ledger)(
        fake_cluster.network, height=1
    )
    newer_ledger.add_block([fake_cluster.submitted[0]])
    assert isinstance(await wallet.fetch_outcome(wallet.account, "INV-1"), Settled)


async def test_submit_many_reports_queued_payments_as_unknown(fake_cluster: FakeCluster) -> None:
    wallet = await fake_cluster.start(queue_all, timeouts=LONG_TIMEOUTS)
    first_outcome = await wallet.pay(
        fake_cluster.creditor, "4.00", "USD", id="INV-1", wait="accepted"
    )
    draft = replace(decode(fake_cluster.submitted[0]), witnesses=())
    transactions = [wallet.sign(replace(draft, id=bytes([index]) * 32)) for index in range(3)]
    outcomes = await wallet.submit_many(transactions, timeout_s=0.3)
    assert [type(outcome) for outcome in outcomes] == [OutcomeUnknown] * 3
    assert isinstance(first_outcome, Interim)


async def test_reusing_id_of_queued_payment_gives_unknown_outcome(
    fake_cluster: FakeCluster,
) -> None:
    """A bare ID_TAKEN would encourage the payer to choose another id and pay twice."""
    wallet = await fake_cluster.start(queue_all, timeouts=LONG_TIMEOUTS)
    await wallet.pay(fake_cluster.creditor, "4.00", "USD", id="INV-1", wait="accepted")
    fake_cluster.nodes[0].manner = reject_with(RejectReason.ID_TAKEN)
    with pytest.raises(
        OutcomeUnknown, match="An earlier payment with this id is not final: as of height 1"
    ):
        await wallet.pay(fake_cluster.creditor, "4.00", "USD", id="INV-1", valid_for_s=700)


async def test_receipt_with_inconsistent_finality_is_untrusted(fake_cluster: FakeCluster) -> None:
    """Bundle items skip some verifier checks, so this check is repeated when they are converted to
    outcomes.
    """
    wallet = await fake_cluster.start(queue_all, timeouts=LONG_TIMEOUTS)
    await wallet.pay(fake_cluster.creditor, "4.00", "USD", wait="accepted")
    (receipt,) = fake_cluster.ledger.receipts.values()
    assert isinstance(outcome_from_receipt(receipt), Interim)
    for changes in ({"final": True}, {"status": 1}, {"status": 2}, {"status": 3}, {"reason": 0}):
        with pytest.raises(Untrusted, match="does not support"):
            outcome_from_receipt(replace(receipt, outcome=replace(receipt.outcome, **changes)))


async def test_waiting_for_outcome_reports_reused_id(fake_cluster: FakeCluster) -> None:
    """The payer may reuse the id days later, and nodes report only the newest payment. The caller
    must not wait forever.
    """
    wallet = await fake_cluster.start(settle_all, timeouts=LONG_TIMEOUTS)
    newer = await wallet.pay(fake_cluster.creditor, "4.00", "USD", id="INV-1")
    assert isinstance(newer, Settled)
    older = dataclasses.replace(newer.reference, digest=TxDigest(bytes([7]) * 32))
    with pytest.raises(OutcomeUnknown, match="reused"):
        await wallet.wait_for_outcome(older)
    assert await wallet.wait_for_outcome(newer.reference) == newer
