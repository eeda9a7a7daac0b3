"""A caller-chosen id is paid at most once, ever. The wallet checks for earlier use before it
signs.
"""

from collections.abc import AsyncIterator, Callable
from pathlib import Path
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions.codec import decode
from tallystick.services.iso.payment.duplicate_check import DuplicateCheck
from tallystick.services.iso.status.lookups import (
    Lookup,
    PaymentUse,
    Settlement,
    Unavailable,
    Unused,
)
from tallystick.wallet.client import Wallet
from tallystick.wallet.core.outcomes import Expired, Rejected, Settled
from tallystick.wallet.core.signed_transaction import Signed
from tallystick.wallet.errors import Archived, NotSent, Unreachable
from tallystick.wallet.submission.used_ids import NoOutcome, Word
from tallystick.wallet.transport.network_file import NetworkFile
from tests.unit.wallet.fake_cluster import LONG_TIMEOUTS, FakeCluster
from tests.unit.wallet.fake_node import FakeNode, reject_with, settle_all
from tests.unit.wallet.networks import NOW_MS, small_network

LATER_MS = 3 * 24 * 3_600_000
"""Longer than the ledger reserves an id."""


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[FakeCluster]:
    fake_cluster = FakeCluster(small_network(), tmp_path)
    yield fake_cluster
    await fake_cluster.stop()


async def make_wallet_with_books(fake_cluster: FakeCluster) -> tuple[Wallet, FakeNode]:
    """Return a wallet whose nodes have pruned old blocks, and a books service that has all
    blocks.
    """
    node_wallet = await fake_cluster.start(*[settle_all] * 4, timeouts=LONG_TIMEOUTS)
    books = FakeNode("books", fake_cluster.ledger, settle_all, None)
    entry = await books.start(fake_cluster.folder)
    fake_cluster.nodes.append(books)
    file = NetworkFile(
        "small", fake_cluster.network.genesis, node_wallet.network.endpoints, books=(entry,)
    )
    wallet = Wallet(
        file,
        fake_cluster.network.signers[1],
        token="t0ken",
        timeouts=LONG_TIMEOUTS,
        now_ms=lambda: fake_cluster.now_ms,
    )
    wallet.checker._member_pins = node_wallet.checker._member_pins
    fake_cluster.wallets.append(wallet)
    return wallet, books


async def test_payment_is_not_repeated_after_id_reservation_ends(cluster: FakeCluster) -> None:
    wallet = await cluster.start(*[settle_all] * 4, timeouts=LONG_TIMEOUTS)
    first = await wallet.pay(cluster.creditor, "4.00", "USD", id="refund-7")
    assert isinstance(first, Settled)
    cluster.now_ms += LATER_MS
    repeated = await wallet.pay(cluster.creditor, "4.00", "USD", id="refund-7")
    assert (repeated, repeated.settled_before, len(cluster.submitted)) == (first, True, 1)


async def test_different_payment_with_old_id_is_refused_before_sending(
    cluster: FakeCluster,
) -> None:
    """The ledger would accept the id again, so there can be no ID_TAKEN receipt."""
    wallet = await cluster.start(*[settle_all] * 4, timeouts=LONG_TIMEOUTS)
    await wallet.pay(cluster.creditor, "4.00", "USD", id="refund-7")
    cluster.now_ms += LATER_MS
    with pytest.raises(NotSent, match="used for another payment, so nothing was sent") as caught:
        await wallet.pay(cluster.creditor, "5.00", "USD", id="refund-7")
    assert (caught.value.reason, len(cluster.submitted)) == (RejectReason.ID_TAKEN, 1)


async def test_earlier_rejection_is_flagged_with_advice(cluster: FakeCluster) -> None:
    wallet = await cluster.start(
        *[reject_with(RejectReason.INSUFFICIENT_FUNDS)] * 4, timeouts=LONG_TIMEOUTS
    )
    first = await wallet.pay(cluster.creditor, "4.00", "USD", id="order-1001")
    repeated = await wallet.pay(cluster.creditor, "4.00", "USD", id="order-1001")
    assert isinstance(first, Rejected)
    assert isinstance(repeated, Rejected)
    assert (first.rejected_before, repeated.rejected_before) == (False, True)
    assert str(repeated).startswith("already rejected (INSUFFICIENT_FUNDS)")
    assert str(repeated).endswith("its id cannot be reused, so retry with a new one")


async def test_unused_id_needs_confirmation_by_two_validators(cluster: FakeCluster) -> None:
    """One validator is malicious or has been offline for days."""
    wallet = await cluster.start(*[settle_all] * 4, timeouts=LONG_TIMEOUTS)
    first = await wallet.pay(cluster.creditor, "4.00", "USD", id="refund-7")
    cluster.nodes[0].lags = True
    outcome = await wallet.used_ids.outcome_ever(first.reference.account, first.reference.id)
    assert outcome == first
    unused = await wallet.used_ids.outcome_ever(first.reference.account, bytes(32))
    assert (unused, unused.ever) == (NoOutcome(Word.MEMBERS), True)
    assert sum(node.receipt_requests for node in cluster.nodes) <= 6


async def test_observers_do_not_count_toward_unused_id_quorum(cluster: FakeCluster) -> None:
    wallet = await cluster.start(*[settle_all] * 4, timeouts=LONG_TIMEOUTS)
    first = await wallet.pay(cluster.creditor, "4.00", "USD", id="refund-7")
    observers = wallet.endpoints.ordered()[:2]
    pins = frozenset[bytes]().union(*(observer.entry.pins for observer in observers))
    wallet.checker._member_pins = wallet.checker._member_pins - pins
    unused = await wallet.used_ids.outcome_ever(first.reference.account, bytes(32))
    assert (unused, unused.ever) == (NoOutcome(Word.MEMBERS), True)


async def test_generated_id_is_not_looked_up(cluster: FakeCluster) -> None:
    wallet = await cluster.start(*[settle_all] * 4, timeouts=LONG_TIMEOUTS)
    await wallet.pay(cluster.creditor, "4.00", "USD")
    assert [node.receipt_requests for node in cluster.nodes] == [0] * 4


async def test_books_service_finds_ids_pruned_by_nodes(cluster: FakeCluster) -> None:
    wallet, _ = await make_wallet_with_books(cluster)
    first = await wallet.pay(cluster.creditor, "4.00", "USD", id="refund-7")
    for node in cluster.nodes[:4]:
        node.pruned = True
    repeated = await wallet.pay(cluster.creditor, "4.00", "USD", id="refund-7")
    assert (repeated, repeated.settled_before, len(cluster.submitted)) == (first, True, 1)
    account = first.reference.account
    assert await wallet.used_ids.outcome_ever(account, bytes(32)) == NoOutcome(Word.BOOKS)
    assert isinstance(await wallet.pay(cluster.creditor, "4.00", "USD", id="refund-8"), Settled)


@pytest.mark.parametrize("cause", ["pruned", "denies"])
async def test_nothing_is_sent_if_id_history_is_unreachable(cluster: FakeCluster, cause) -> None:
    wallet, books = await make_wallet_with_books(cluster)
    await wallet.pay(cluster.creditor, "4.00", "USD", id="refund-7")
    for node in cluster.nodes[:4]:
        setattr(node, cause, True)
    await books.stop()
    with pytest.raises(Unreachable, match="Nothing was sent: could not check whether this id"):
        await wallet.pay(cluster.creditor, "4.00", "USD", id="refund-7")
    assert len(cluster.submitted) == 1
    if cause == "pruned":
        wallet.used_ids.has_own_history = True  # like a gateway
        outcome = await wallet.used_ids.outcome_ever(wallet.account, bytes(32), 60)
        assert outcome == NoOutcome(Word.LEDGER)


async def test_gateway_finds_pruned_payment_in_its_database_while_books_service_is_down(
    cluster: FakeCluster,
) -> None:
    async def run_query(query: Callable[..., object], *_: object) -> Lookup | set[bytes]:
        return set() if query.__name__ == "select_indexed_ids" else indexed

    wallet, books = await make_wallet_with_books(cluster)
    id_ = (await wallet.pay(cluster.creditor, "4.00", "USD", id="refund-7")).reference.id
    for node in cluster.nodes[:4]:
        node.pruned, node.pruned_at = True, 1
    await books.stop()
    check = DuplicateCheck(wallet, SimpleNamespace(run_query=run_query))
    with pytest.raises(Archived):
        await wallet.used_ids.outcome_ever(wallet.account, id_, 20)
    indexed = Unused()
    assert isinstance((await check.look_up([id_]))[id_], Unavailable)
    indexed = PaymentUse(Settlement(1, "1-0"))
    assert await check.look_up([id_]) == {id_: indexed}


async def test_payment_relies_on_ledger_id_reservation_without_books_service(
    cluster: FakeCluster,
) -> None:
    wallet = await cluster.start(*[settle_all] * 4, timeouts=LONG_TIMEOUTS)
    for node in cluster.nodes:
        node.pruned = True
    result = await wallet.used_ids.outcome_ever(wallet.account, bytes(32))
    assert (result, result.ever) == (NoOutcome(Word.LEDGER), False)
    assert isinstance(await wallet.pay(cluster.creditor, "4.00", "USD", id="refund-7"), Settled)


@pytest.mark.parametrize("says", ["pruned", "denies"])
async def test_inconclusive_lookup_from_one_validator_does_not_allow_payment(
    cluster: FakeCluster, says: str
) -> None:
    wallet = await cluster.start(*[settle_all] * 4, timeouts=LONG_TIMEOUTS)
    await wallet.pay(cluster.creditor, "4.00", "USD", id="refund-7")
    setattr(cluster.nodes[0], says, True)
    for node in cluster.nodes[1:]:
        await node.stop()
    cluster.now_ms += LATER_MS
    with pytest.raises(Unreachable, match="Nothing was sent"):
        await wallet.pay(cluster.creditor, "4.00", "USD", id="refund-7")
    assert len(cluster.submitted) == 1


async def test_payment_is_not_repeated_if_books_service_reports_used_id_as_unused(
    cluster: FakeCluster,
) -> None:
    wallet, books = await make_wallet_with_books(cluster)
    await wallet.pay(cluster.creditor, "4.00", "USD", id="refund-7")
    for node in cluster.nodes[:4]:
        node.pruned, node.pruned_at = True, 1
    books.lags = True
    cluster.now_ms += LATER_MS
    for _ in range(2):
        with pytest.raises(Archived, match="reports that this id was used"):
            await wallet.pay(cluster.creditor, "4.00", "USD", id="refund-7")
    assert len(cluster.submitted) == 1


async def test_idempotent_send_skips_payment_made_long_ago(
    cluster: FakeCluster,
) -> None:
    wallet = await cluster.start(*[settle_all] * 4, timeouts=LONG_TIMEOUTS)
    first = await wallet.pay(cluster.creditor, "4.00", "USD", id="refund-7")
    original = decode(cluster.submitted[0])
    signed = wallet.sign(
        replace(original, valid_until_ms=original.valid_until_ms + LATER_MS, witnesses=())
    )
    repeated = await wallet.send_idempotent(signed)
    assert (repeated, repeated.settled_before, len(cluster.submitted)) == (first, True, 1)


async def test_token_without_lookup_rights_can_still_pay(cluster: FakeCluster) -> None:
    wallet = await cluster.start(*[settle_all] * 4, timeouts=LONG_TIMEOUTS)
    for node in cluster.nodes:
        node.denies = True
    assert isinstance(await wallet.pay(cluster.creditor, "4.00", "USD", id="refund-7"), Settled)


async def test_deadline_is_set_before_id_lookup(cluster: FakeCluster) -> None:
    """If the process is suspended between the check and signing, the transaction is already
    expired, so it cannot duplicate a payment made meanwhile.
    """
    wallet = await cluster.start(*[settle_all] * 4, timeouts=LONG_TIMEOUTS)
    original_lookup = wallet.used_ids.outcome_ever

    async def look_up_then_suspend(*args: object) -> object:
        outcome = await original_lookup(*args)
        cluster.now_ms += LATER_MS
        return outcome

    wallet.used_ids.outcome_ever = look_up_then_suspend
    await wallet.pay(cluster.creditor, "4.00", "USD", id="refund-7")
    assert decode(cluster.submitted[0]).valid_until_ms == NOW_MS + 600_000


async def test_expired_attempt_returns_outcome_of_concurrent_payment(
    cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    wallet = await cluster.start(*[settle_all] * 4, timeouts=LONG_TIMEOUTS)
    original_submit = wallet._submit_with_retries

    async def pay_then_expire(signed: Signed, *args: object) -> Expired:
        """Simulate another process paying with the id after the check."""
        paid = await original_submit(signed, *args)
        assert isinstance(paid, Settled)
        return Expired(signed.reference, None, None)

    monkeypatch.setattr(wallet, "_submit_with_retries", pay_then_expire)
    outcome = await wallet.pay(cluster.creditor, "4.00", "USD", id="refund-7")
    assert isinstance(outcome, Settled)
    assert outcome.settled_before


async def test_used_id_in_pruned_block_raises_archived_error(cluster: FakeCluster) -> None:
    """The node joined from a snapshot and has the transaction's position but not its body. Only a
    books service could supply the receipt.
    """
    wallet = await cluster.start(*[settle_all] * 4, timeouts=LONG_TIMEOUTS)
    for node in cluster.nodes:
        node.pruned, node.pruned_at = True, 7
    with pytest.raises(Archived, match="reports that this id was used"):
        await wallet.pay(cluster.creditor, "4.00", "USD", id="refund-7")
    assert not cluster.submitted


@pytest.mark.parametrize(
    ("cause", "has_own_history", "warning_count"),
    [("denies", False, 1), ("pruned", False, 1), ("pruned", True, 0), ("", False, 0)],
)
async def test_wallet_warns_once_if_it_cannot_check_old_ids(
    cluster: FakeCluster, caplog, cause: str, has_own_history: bool, warning_count: int
) -> None:
    wallet = await cluster.start(*[settle_all] * 4, timeouts=LONG_TIMEOUTS)
    wallet.used_ids.has_own_history = has_own_history
    for node in cluster.nodes:
        node.denies, node.pruned = cause == "denies", cause == "pruned"
    await wallet.pay(cluster.creditor, "4.00", "USD")  # a generated id needs no check
    assert "read:own" not in caplog.text
    for id_ in ("order-1", "order-2"):
        assert isinstance(await wallet.pay(cluster.creditor, "4.00", "USD", id=id_), Settled)
    assert caplog.text.count("read:own") == warning_count
