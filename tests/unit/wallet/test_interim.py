"""A payment queued for funds has a valid interim receipt, which the wallet never treats as
final.
"""

import dataclasses
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from msgspec.structs import replace

from tallystick.network.wire.ids import TxDigest
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions.codec import decode
from tallystick.wallet.core.outcomes import Interim, Settled, is_final
from tallystick.wallet.core.signed_transaction import seal
from tallystick.wallet.errors import OutcomeUnknown, Untrusted
from tallystick.wallet.submission.retry import prove_expired
from tallystick.wallet.verification.response_checks import outcome_of
from tests.unit.wallet.fake_node import queueing, rejecting, settling
from tests.unit.wallet.networks import small_network
from tests.unit.wallet.test_client import HASTE, World

CALM = dataclasses.replace(HASTE, answer_s=30.0)
"""Timeouts long enough that no response is missed on a busy machine."""


@pytest.fixture
async def world(tmp_path: Path) -> AsyncIterator[World]:
    made = World(small_network(), tmp_path)
    yield made
    await made.stop()


async def test_pay_does_not_end_with_a_payment_that_waits(world: World) -> None:
    wallet = await world.start(queueing, patience=CALM)
    with pytest.raises(OutcomeUnknown, match="as of height 1 it is queued") as unknown:
        await wallet.pay(world.creditor, "4.00", "USD", timeout_s=0.1)
    assert len(set(world.asked)) == 1
    assert unknown.value.reference.digest == wallet.digester.digest(decode(world.asked[0]))


async def test_pay_goes_on_to_the_final_receipt(world: World) -> None:
    """One node keeps returning the interim receipt, while another has the final one."""
    wallet = await world.start(queueing, settling, patience=CALM)
    world.nodes[1].ledger = type(world.ledger)(world.network, height=1)
    assert isinstance(await wallet.pay(world.creditor, "4.00", "USD"), Settled)


async def test_who_waits_for_less_is_told_that_it_waits(world: World) -> None:
    wallet = await world.start(queueing, patience=CALM)
    outcome = await wallet.pay(world.creditor, "4.00", "USD", wait="accepted")
    assert isinstance(outcome, Interim)
    assert not is_final(outcome)


async def test_its_passed_deadline_does_not_make_it_expired(world: World) -> None:
    """The payment was ordered in time. Every validator reports a later block and the interim
    receipt.
    """
    wallet = await world.start(queueing, queueing, queueing, queueing, patience=CALM)
    with pytest.raises(OutcomeUnknown):
        await wallet.pay(world.creditor, "4.00", "USD", id="INV-1", timeout_s=0.1)
    signed = seal(decode(world.asked[0]), wallet.digester)
    world.ledger.time_ms = signed.valid_until_ms + 1
    assert await prove_expired(wallet.endpoints, wallet.checker, signed) is None


async def test_resolve_gives_it_as_interim_and_asks_on_for_who_has_the_transaction(
    world: World,
) -> None:
    wallet = await world.start(queueing, patience=CALM)
    with pytest.raises(OutcomeUnknown):
        await wallet.pay(world.creditor, "4.00", "USD", id="INV-1", timeout_s=0.1)
    outcome = await wallet.resolve(wallet.account, "INV-1")
    assert isinstance(outcome, Interim)
    assert (outcome.state, outcome.reason) == ("queued", RejectReason.INSUFFICIENT_FUNDS)
    sent = decode(world.asked[0])
    with pytest.raises(OutcomeUnknown, match="as of height 1 it is queued"):
        await wallet.resolve(wallet.account, "INV-1", transaction=sent, timeout_s=0.1)
    world.ledger.receipts.clear()
    world.ledger.order([world.asked[0]])
    end = await wallet.resolve(wallet.account, "INV-1", transaction=sent, timeout_s=5.0)
    assert isinstance(end, Settled)


async def test_a_node_that_lags_does_not_hide_the_end_that_another_one_proves(
    world: World,
) -> None:
    wallet = await world.start(queueing, settling, patience=CALM)
    await wallet.pay(world.creditor, "4.00", "USD", id="INV-1", wait="accepted")
    ahead = world.nodes[1].ledger = type(world.ledger)(world.network, height=1)
    ahead.order([world.asked[0]])
    assert isinstance(await wallet.resolve(wallet.account, "INV-1"), Settled)


async def test_of_many_payments_those_that_wait_have_no_end_yet(world: World) -> None:
    wallet = await world.start(queueing, patience=CALM)
    one = await wallet.pay(world.creditor, "4.00", "USD", id="INV-1", wait="accepted")
    draft = replace(decode(world.asked[0]), witnesses=())
    many = [wallet.sign(replace(draft, id=bytes([at]) * 32)) for at in range(3)]
    ends = await wallet.submit_many(many, timeout_s=0.3)
    assert [type(end) for end in ends] == [OutcomeUnknown] * 3
    assert isinstance(one, Interim)


async def test_paying_again_under_its_id_does_not_read_as_a_no(world: World) -> None:
    """A bare ID_TAKEN would encourage the payer to choose another id and pay twice."""
    wallet = await world.start(queueing, patience=CALM)
    await wallet.pay(world.creditor, "4.00", "USD", id="INV-1", wait="accepted")
    world.nodes[0].manner = rejecting(RejectReason.ID_TAKEN)
    with pytest.raises(
        OutcomeUnknown, match="An earlier payment with this id is not final: as of height 1"
    ):
        await wallet.pay(world.creditor, "4.00", "USD", id="INV-1", valid_for_s=700)


async def test_a_receipt_whose_finality_does_not_fit_its_status_says_nothing(world: World) -> None:
    """Bundle items skip some verifier checks, so this check is repeated when they are converted to
    outcomes.
    """
    wallet = await world.start(queueing, patience=CALM)
    await wallet.pay(world.creditor, "4.00", "USD", wait="accepted")
    (receipt,) = world.ledger.receipts.values()
    assert isinstance(outcome_of(receipt), Interim)
    for said in ({"final": True}, {"status": 1}, {"status": 2}, {"status": 3}, {"reason": 0}):
        with pytest.raises(Untrusted, match="does not support"):
            outcome_of(replace(receipt, outcome=replace(receipt.outcome, **said)))


async def test_who_waits_for_the_end_is_told_that_its_id_was_used_again(world: World) -> None:
    """The payer may reuse the id days later, and nodes report only the newest payment. The caller
    must not wait forever.
    """
    wallet = await world.start(settling, patience=CALM)
    newer = await wallet.pay(world.creditor, "4.00", "USD", id="INV-1")
    assert isinstance(newer, Settled)
    older = dataclasses.replace(newer.reference, digest=TxDigest(bytes([7]) * 32))
    with pytest.raises(OutcomeUnknown, match="reused"):
        await wallet.end_of(older)
    assert await wallet.end_of(newer.reference) == newer
