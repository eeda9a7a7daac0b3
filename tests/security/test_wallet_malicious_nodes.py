"""The wallet is not misled by a node that sends valid evidence about something else or exploits
ignored fields.
"""

from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import msgspec
import pytest
from aiohttp import web

from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import SUITE_SECP256K1_EIP712, Witness
from tallystick.network.wire.transactions.codec import decode, encode
from tallystick.wallet.client import Wallet
from tallystick.wallet.core.outcomes import Pending, Received, Rejected, Settled
from tallystick.wallet.core.tx_builder import parse_id
from tallystick.wallet.errors import NotAccepted, OutcomeUnknown, Untrusted
from tallystick.wallet.transport.network_file import NetworkFile
from tests.pauses import ignore_process_pauses
from tests.unit.wallet.fake_cluster import SHORT_TIMEOUTS, FakeCluster, make_transfer
from tests.unit.wallet.fake_node import (
    FakeNode,
    NodeBehavior,
    never_respond,
    problem_response,
    refuse_with,
    reply_received,
    settle_all,
)
from tests.unit.wallet.networks import small_network


@pytest.fixture
async def fake_cluster(tmp_path: Path) -> AsyncIterator[FakeCluster]:
    with ignore_process_pauses():  # these wallets have a 0.2 s timeout
        created = FakeCluster(small_network(), tmp_path)
        yield created
        await created.stop()


def _sign_with_foreign_key(fake_cluster: FakeCluster, raw: bytes) -> bytes:
    """Return the same transaction signed by another key, as a malicious validator could order it to
    confuse the payer.
    """
    stranger = fake_cluster.network.signers[2]
    transaction = decode(raw)
    signature = stranger.sign(fake_cluster.network.digester.digest(transaction))
    witness = Witness(SUITE_SECP256K1_EIP712, stranger.key, signature)
    return encode(msgspec.structs.replace(transaction, witnesses=(witness,)))


@pytest.mark.parametrize("by_digest", [True, False])
async def test_rejection_of_forged_copy_is_not_trusted_as_outcome(
    fake_cluster: FakeCluster, by_digest: bool
) -> None:
    wallet = await fake_cluster.start(reply_received)
    outcome = await wallet.pay(fake_cluster.creditor, "4.00", "USD", id="INV-1", wait="received")
    assert isinstance(outcome, Received)
    copy = _sign_with_foreign_key(fake_cluster, fake_cluster.submitted[0])
    fake_cluster.ledger.add_block([copy], RejectReason.WRONG_KEYS)
    digest = outcome.reference.digest if by_digest else None
    # Trusting this receipt would report the payment as unpaid, while the payer's own transaction
    # may still settle.
    with pytest.raises(Untrusted, match="did not consume the id"):
        await wallet.fetch_outcome(wallet.account, "INV-1", digest)


async def test_rejected_duplicate_is_not_reported_as_original_outcome(
    fake_cluster: FakeCluster,
) -> None:
    wallet = await fake_cluster.start(reply_received)
    duplicate = await wallet.pay(fake_cluster.creditor, "4.00", "USD", id="INV-1", wait="received")
    fake_cluster.ledger.add_block([fake_cluster.submitted[0]], RejectReason.ID_TAKEN)
    with pytest.raises(Untrusted, match="did not consume the id"):
        await wallet.fetch_outcome(wallet.account, "INV-1")
    # It is the correct outcome for that specific digest.
    outcome = await wallet.fetch_outcome(wallet.account, "INV-1", duplicate.reference.digest)
    assert isinstance(outcome, Rejected)


async def test_receipt_of_forged_copy_does_not_hide_settled_payment(
    fake_cluster: FakeCluster,
) -> None:
    wallet = await fake_cluster.start(reply_received, settle_all)
    await wallet.pay(fake_cluster.creditor, "4.00", "USD", id="INV-1", wait="received")
    raw = fake_cluster.submitted[0]
    malicious, honest = fake_cluster.nodes
    forged_ledger = type(fake_cluster.ledger)(fake_cluster.network, height=10)
    forged_ledger.add_block([_sign_with_foreign_key(fake_cluster, raw)], RejectReason.WRONG_KEYS)
    malicious.ledger = forged_ledger
    settle_all(honest, [raw])
    assert isinstance(await wallet.fetch_outcome(wallet.account, "INV-1"), Settled)


async def test_pending_status_without_body_id_resolves_as_pending(
    fake_cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def respond_pending(node: FakeNode, request: web.Request) -> web.Response:
        if "receipts" in request.path:
            return problem_response(RejectReason.NOT_FOUND)
        # The exact response of a real node while the transaction is pending.
        path_params = request.match_info
        document = {"account": path_params["account"], "id": path_params["id"], "state": "received"}
        nulls = ("digest", "body_id", "status", "reason", "height", "index", "opened")
        return web.json_response(document | dict.fromkeys(nulls))

    monkeypatch.setattr(FakeNode, "_handle_not_found", respond_pending)
    wallet = await fake_cluster.start(reply_received)
    outcome = await wallet.fetch_outcome(wallet.account, "INV-1")
    assert isinstance(outcome, Pending)
    assert (outcome.state, outcome.reference.id) == ("received", parse_id("INV-1"))


def _with_duplicate_endpoint(fake_cluster: FakeCluster, wallet: Wallet) -> Wallet:
    """Return a copy of the wallet whose network file lists the first validator twice."""
    first, *others = wallet.network.endpoints
    endpoints = (first, msgspec.structs.replace(first, name="again"), *others)
    file = NetworkFile("small", fake_cluster.network.genesis, endpoints)
    copy = Wallet(file, wallet.signer, timeouts=SHORT_TIMEOUTS, now_ms=lambda: fake_cluster.now_ms)
    copy.checker._member_pins = wallet.checker._member_pins
    fake_cluster.wallets.append(copy)
    return copy


async def test_duplicate_endpoint_counts_as_one_refusal(fake_cluster: FakeCluster) -> None:
    wallet = _with_duplicate_endpoint(
        fake_cluster,
        await fake_cluster.start(refuse_with(RejectReason.BAD_SIGNATURE), settle_all, settle_all),
    )
    assert isinstance(await wallet.pay(fake_cluster.creditor, "4.00", "USD"), Settled)
    refused_wallet = _with_duplicate_endpoint(
        fake_cluster, await fake_cluster.start(*[refuse_with(RejectReason.BAD_SIGNATURE)] * 2)
    )
    with pytest.raises(NotAccepted):
        await refused_wallet.pay(fake_cluster.creditor, "4.00", "USD")


async def test_duplicate_endpoint_cannot_prove_expiry_alone(
    fake_cluster: FakeCluster,
) -> None:
    wallet = _with_duplicate_endpoint(fake_cluster, await fake_cluster.start(reply_received))
    fake_cluster.now_ms += 10_000
    signed_until_ms = fake_cluster.now_ms + 1_000

    def after_deadline() -> int:
        return signed_until_ms + 1

    outcome = await wallet.pay(fake_cluster.creditor, "4.00", "USD", valid_for_s=1, wait="received")
    assert isinstance(outcome, Received)
    raw = fake_cluster.submitted[0]
    wallet.now_ms = after_deadline
    fake_cluster.ledger.time_ms = signed_until_ms + 1
    with pytest.raises(OutcomeUnknown):
        await wallet.send(decode(raw), timeout_s=1.0)


def _make_lagging_behaviour(refusal: RejectReason, times: int = 1) -> NodeBehavior:
    """Return the behaviour of an honest but lagging node, which refuses a valid transaction and
    settles it later.
    """
    call_count = 0

    def respond(node: FakeNode, raws: list[bytes]) -> Any:
        nonlocal call_count
        call_count += 1
        return refuse_with(refusal)(node, raws) if call_count <= times else settle_all(node, raws)

    return respond


@pytest.mark.parametrize("reason", [RejectReason.WRONG_KEYS, RejectReason.UNKNOWN_ACCOUNT])
async def test_refusals_from_lagging_nodes_do_not_fail_payment(
    fake_cluster: FakeCluster, reason: RejectReason
) -> None:
    """The first node may have the transaction. If told that it was not accepted, the payer would
    pay again with a new id.
    """
    wallet = await fake_cluster.start(
        never_respond, _make_lagging_behaviour(reason), _make_lagging_behaviour(reason)
    )
    assert isinstance(await wallet.pay(fake_cluster.creditor, "4.00", "USD"), Settled)
    assert len(set(fake_cluster.submitted)) == 1


async def test_refusals_from_malicious_and_lagging_nodes_do_not_fail_payment(
    fake_cluster: FakeCluster,
) -> None:
    """Only the malicious node gives a reason that is independent of ledger state."""
    malicious = refuse_with(RejectReason.BAD_SIGNATURE)
    wallet = await fake_cluster.start(
        never_respond,
        malicious,
        _make_lagging_behaviour(RejectReason.WRONG_KEYS, times=2),
        never_respond,
    )
    assert isinstance(await wallet.pay(fake_cluster.creditor, "4.00", "USD"), Settled)


async def test_token_expiry_after_submission_gives_unknown_outcome(
    fake_cluster: FakeCluster,
) -> None:
    denied = refuse_with(RejectReason.UNAUTHENTICATED)
    wallet = await fake_cluster.start(never_respond, denied, denied)
    with pytest.raises(OutcomeUnknown, match="UNAUTHENTICATED"):
        await wallet.pay(fake_cluster.creditor, "4.00", "USD")


async def test_bulk_refusal_for_wrong_keys_does_not_penalize_nodes(
    fake_cluster: FakeCluster,
) -> None:
    def refuse_stale(node: FakeNode, raws: list[bytes]) -> Any:
        return [
            {"state": "refused", "reason": "WRONG_KEYS"} if raw == stale.raw else settled
            for raw, settled in zip(raws, settle_all(node, raws), strict=True)
        ]

    wallet = await fake_cluster.start(refuse_stale, refuse_stale)
    valid, stale = (wallet.sign(make_transfer(wallet, fake_cluster, number)) for number in range(2))
    outcomes = await wallet.submit_many([valid, stale])
    assert isinstance(outcomes[0], Settled)
    assert isinstance(outcomes[1], NotAccepted)
    assert outcomes[1].reason is RejectReason.WRONG_KEYS
    assert [endpoint.failures for endpoint in wallet.endpoints.all] == [0, 0]
    assert fake_cluster.submitted.count(stale.raw) == 2, "asked no more often than two voices need"
