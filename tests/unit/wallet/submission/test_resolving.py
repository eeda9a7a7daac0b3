"""Resolving a payment yields its receipt or a non-inclusion proof from any honest node, even across
an outage.
"""

from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from tallystick.network.proofs.non_inclusion import verify_absence
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions.codec import decode, encode
from tallystick.wallet.client import Wallet
from tallystick.wallet.core.outcomes import Expired, Rejected, Settled
from tallystick.wallet.core.signed_transaction import Signed
from tallystick.wallet.errors import NotAccepted, OutcomeUnknown
from tests.unit.wallet.fake_cluster import FakeCluster
from tests.unit.wallet.fake_node import never_respond, settle_all
from tests.unit.wallet.networks import NOW_MS, small_network

WINDOW_MS = 60_000


@pytest.fixture
async def fake_cluster(tmp_path: Path) -> AsyncIterator[FakeCluster]:
    instance = FakeCluster(small_network(), tmp_path)
    yield instance
    await instance.stop()


def sign_payment(wallet: Wallet, fake_cluster: FakeCluster, **changes: Any) -> Signed:
    from tallystick.wallet.core import tx_builder

    draft = tx_builder.transfer(
        wallet.terms,
        account=wallet.account,
        creditor=fake_cluster.creditor,
        amount="4.00",
        asset="USD",
        id=changes.pop("id", None) or tx_builder.parse_id("INV-7"),
        now_ms=NOW_MS,
        valid_for_ms=changes.pop("valid_for_ms", 600_000),
        settle_by_ms=0,
        payload_root=bytes(32),
    )
    return wallet.sign(replace(draft, **changes))


async def resolve_signed(wallet: Wallet, transaction: Signed, timeout_s: float = 5.0) -> Any:
    reference = transaction.reference
    return await wallet.fetch_outcome(
        reference.account, reference.id, transaction=transaction, timeout_s=timeout_s
    )


async def test_one_node_can_prove_non_inclusion(fake_cluster: FakeCluster) -> None:
    """Three validators withhold the proof. One proof is enough, so f+1 matching responses are not
    needed.
    """
    wallet = await fake_cluster.start(settle_all, settle_all, settle_all, settle_all)
    for node in fake_cluster.nodes[:3]:
        node.hides_absences = True
    unordered = sign_payment(wallet, fake_cluster)
    fake_cluster.ledger.time_ms = unordered.valid_until_ms + WINDOW_MS
    outcome = await resolve_signed(wallet, unordered)
    assert isinstance(outcome, Expired)
    assert outcome.absence is not None
    assert verify_absence(outcome.absence, fake_cluster.network.genesis).ok
    assert decode(outcome.absence.transaction).witnesses == ()
    assert outcome.reference == expected_reference(wallet, unordered)


def expected_reference(wallet: Wallet, transaction: Signed) -> Any:
    from tallystick.wallet.core.signed_transaction import build_reference

    return build_reference(decode(transaction.raw), wallet.digester)


async def test_ordered_payment_resolves_to_receipt(fake_cluster: FakeCluster) -> None:
    wallet = await fake_cluster.start(settle_all)
    paid = sign_payment(wallet, fake_cluster)
    fake_cluster.ledger.add_block([paid.raw])
    fake_cluster.ledger.time_ms = paid.valid_until_ms + WINDOW_MS
    outcome = await resolve_signed(wallet, paid)
    assert isinstance(outcome, Settled)
    assert outcome.receipt.outcome.digest == paid.reference.digest


async def test_second_payment_with_same_id_resolves_to_id_taken_rejection(
    fake_cluster: FakeCluster,
) -> None:
    """A lookup by id finds the first payment's receipt. The refused non-inclusion request supplies
    the second's body id.
    """
    wallet = await fake_cluster.start(settle_all)
    first, second = (
        sign_payment(wallet, fake_cluster),
        sign_payment(wallet, fake_cluster, amount_minor=500),
    )
    fake_cluster.ledger.add_block([first.raw])
    fake_cluster.ledger.add_block([second.raw], RejectReason.ID_TAKEN)
    fake_cluster.ledger.time_ms = first.valid_until_ms + WINDOW_MS
    outcome = await resolve_signed(wallet, second)
    assert isinstance(outcome, Rejected)
    assert (outcome.reason, outcome.reference.digest) == (
        RejectReason.ID_TAKEN,
        second.reference.digest,
    )


async def test_copy_signed_with_wrong_key_does_not_resolve_payment(
    fake_cluster: FakeCluster,
) -> None:
    wallet = await fake_cluster.start(settle_all)
    unordered = sign_payment(wallet, fake_cluster)
    forged_copy = encode(
        replace(
            decode(unordered.raw),
            witnesses=decode(sign_payment(wallet, fake_cluster, amount_minor=1).raw).witnesses,
        )
    )
    fake_cluster.ledger.add_block([forged_copy], RejectReason.WRONG_KEYS)
    receipts = dict(fake_cluster.ledger.receipts)
    fake_cluster.ledger.receipts.clear()  # an honest node would not return that receipt for this digest
    fake_cluster.ledger.time_ms = unordered.valid_until_ms + WINDOW_MS
    assert isinstance(await resolve_signed(wallet, unordered), Expired)
    assert len(receipts) == 1


async def test_outcome_is_unknown_until_expiry_window_closes(fake_cluster: FakeCluster) -> None:
    wallet = await fake_cluster.start(settle_all, never_respond)
    unordered = sign_payment(wallet, fake_cluster)
    fake_cluster.ledger.time_ms = (
        unordered.valid_until_ms + 1
    )  # past the deadline, window still open
    with pytest.raises(OutcomeUnknown) as exc_info:
        await resolve_signed(wallet, unordered, timeout_s=0.1)
    assert exc_info.value.reference.digest == unordered.reference.digest


async def test_payments_resolve_after_outage_closes_many_windows(fake_cluster: FakeCluster) -> None:
    wallet = await fake_cluster.start(settle_all, settle_all)
    payments = [
        sign_payment(
            wallet, fake_cluster, id=bytes([index]) * 32, valid_for_ms=30_000 + index * WINDOW_MS
        )
        for index in range(6)
    ]
    fake_cluster.ledger.add_block([payments[1].raw, payments[4].raw])
    fake_cluster.ledger.time_ms = NOW_MS + 1_000 * WINDOW_MS
    outcomes = [await resolve_signed(wallet, item) for item in payments]
    assert [type(item) for item in outcomes] == [
        Expired,
        Settled,
        Expired,
        Expired,
        Settled,
        Expired,
    ]
    assert all(item.absence is not None for item in outcomes if isinstance(item, Expired))


async def test_resolve_refuses_mismatched_transaction(fake_cluster: FakeCluster) -> None:
    wallet = await fake_cluster.start(settle_all)
    unordered = sign_payment(wallet, fake_cluster)
    with pytest.raises(NotAccepted, match="does not match the given"):
        await wallet.fetch_outcome(unordered.reference.account, "INV-8", transaction=unordered)
    with pytest.raises(NotAccepted, match="does not match the given"):
        await wallet.fetch_outcome(
            unordered.reference.account, "INV-7", bytes(32), transaction=unordered
        )
