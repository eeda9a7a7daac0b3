"""With unresponsive, overloaded or malicious nodes, the wallet never pays twice or trusts an
unproven result.
"""

import asyncio
from collections.abc import AsyncIterator
from dataclasses import replace
from inspect import signature
from pathlib import Path
from typing import Any

import msgspec
import pytest
from aiohttp import web

from tallystick.network.proofs.json_format import receipt_to_document
from tallystick.network.wire.errors import OperationalError
from tallystick.network.wire.ids import PaymentId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions.codec import body_id, decode
from tallystick.wallet.blocking import BlockingWallet
from tallystick.wallet.client import Wallet
from tallystick.wallet.core import approvals
from tallystick.wallet.core.outcomes import Accepted, Expired, Received, Rejected, Settled
from tallystick.wallet.errors import (
    Archived,
    Closed,
    Denied,
    NotFound,
    NotSent,
    NotTaken,
    OutcomeUnknown,
    Unreachable,
    Untrusted,
    WrongNetwork,
)
from tallystick.wallet.transport.app_token import AppToken
from tallystick.wallet.transport.endpoints import Patience
from tallystick.wallet.transport.network_file import NetworkFile
from tallystick.wallet.transport.tls import Credentials
from tests.unit.wallet.fake_node import (
    FakeNode,
    Ledger,
    Manner,
    accepted,
    received,
    refusing,
    rejecting,
    settling,
    silent,
)
from tests.unit.wallet.networks import NOW_MS, SmallNetwork, small_network
from tests.unit.wallet.test_endpoints import Clock

HASTE = Patience(
    connect_s=1.0, attempt_s=0.2, bulk_s=0.5, answer_s=0.2, pause_s=0.01, pause_s_max=0.02,
    rest_s=0.05, rest_s_max=0.1, unreachable_s=0.3, after_deadline_s=0.5,
)  # fmt: skip


class World:
    """Four fake nodes that share one ledger, and a wallet for bank A."""

    def __init__(self, network: SmallNetwork, folder: Path) -> None:
        self.network = network
        self.ledger = Ledger(network)
        self.folder = folder
        self.nodes: list[FakeNode] = []
        self.wallets: list[Wallet] = []
        self.now_ms = NOW_MS

    async def start(self, *manners: Manner, patience: Patience = HASTE) -> Wallet:
        """Start one fake validator per behaviour, in genesis order, and return a wallet connected
        to them.
        """
        entries = []
        for index, manner in enumerate(manners):
            node = FakeNode(f"node-{index}", self.ledger, manner, index)
            entries.append(await node.start(self.folder))
            self.nodes.append(node)
        file = NetworkFile("small", self.network.genesis, tuple(entries))
        wallet = Wallet(
            file,
            self.network.signers[1],
            token="t0ken",
            patience=patience,
            now_ms=lambda: self.now_ms,
        )
        # The fake validators' TLS keys are generated here and are not in genesis, so pin them in
        # the checker.
        wallet.checker._member_pins = {entry.pin for entry in entries}
        self.wallets.append(wallet)
        return wallet

    async def stop(self) -> None:
        for wallet in self.wallets:
            await wallet.close()
        for node in self.nodes:
            await node.stop()

    @property
    def asked(self) -> list[bytes]:
        return [raw for node in self.nodes for raw in node.asked]

    @property
    def creditor(self) -> Any:
        return self.network.accounts[2]


@pytest.fixture
async def world(tmp_path: Path) -> AsyncIterator[World]:
    made = World(small_network(), tmp_path)
    yield made
    await made.stop()


async def test_a_payment_settles_and_its_receipt_is_verified(world: World) -> None:
    wallet = await world.start(settling, settling, settling, settling)
    outcome = await wallet.pay(world.creditor, "4.00", "USD")
    assert isinstance(outcome, Settled)
    assert outcome.receipt.transaction == world.asked[0]
    assert decode(world.asked[0]).amount_minor == 400  # type: ignore[union-attr]
    assert len(world.asked) == 1
    assert world.nodes[0].tokens == ["Bearer t0ken"]


async def test_a_rejection_by_the_ledger_is_an_outcome_with_a_receipt(world: World) -> None:
    wallet = await world.start(rejecting(RejectReason.INSUFFICIENT_FUNDS))
    outcome = await wallet.pay(world.creditor, "4.00", "USD")
    assert isinstance(outcome, Rejected)
    assert outcome.reason is RejectReason.INSUFFICIENT_FUNDS


async def test_when_a_node_is_silent_the_same_bytes_go_to_the_next(world: World) -> None:
    wallet = await world.start(
        silent, settling, patience=replace(HASTE, rest_s=60.0, rest_s_max=60.0)
    )
    outcome = await wallet.pay(world.creditor, "4.00", "USD")
    assert isinstance(outcome, Settled)
    assert world.nodes[0].asked == world.nodes[1].asked
    assert len(set(world.asked)) == 1
    assert isinstance(await wallet.pay(world.creditor, "5.00", "USD"), Settled)
    counts = [len(node.asked) for node in world.nodes]
    assert counts == [1, 2], "the silent one rests, so nobody waits for it"


OPEN = pytest.mark.parametrize("status", [500, 503], ids=["INTERNAL", "UNAVAILABLE"])


def open_outcome(status: int) -> Manner:
    """Return a behaviour that orders the transactions and then responds with an HTTP 500 or 503
    error.
    """

    def manner(node: FakeNode, raws: list[bytes]) -> Any:
        node.ledger.order(raws)
        code = {500: "INTERNAL", 503: "UNAVAILABLE"}[status]
        return web.json_response({"code": code, "detail": "The outcome is open."}, status=status)

    return manner


@OPEN
async def test_when_a_node_cannot_say_what_became_of_it_the_next_is_asked(world, status):
    wallet = await world.start(open_outcome(status), settling)
    assert isinstance(await wallet.pay(world.creditor, "4.00", "USD"), Settled)


@OPEN
async def test_when_no_node_can_say_what_became_of_it_the_outcome_is_unknown(world, status):
    wallet = await world.start(open_outcome(status), open_outcome(status))
    with pytest.raises(OutcomeUnknown) as caught:
        await wallet.pay(world.creditor, "4.00", "USD", timeout_s=0.2)
    assert caught.value.reference is not None


async def test_when_a_node_is_gone_the_next_is_asked(world: World) -> None:
    wallet = await world.start(settling, settling)
    await world.nodes[0].stop()
    assert isinstance(await wallet.pay(world.creditor, "4.00", "USD"), Settled)


@pytest.mark.parametrize(
    "reason", [RejectReason.OVERLOADED, RejectReason.NOT_READY, RejectReason.QUOTA_SPENT]
)
async def test_a_full_node_is_passed_over(world: World, reason: RejectReason) -> None:
    wallet = await world.start(refusing(reason), settling)
    assert isinstance(await wallet.pay(world.creditor, "4.00", "USD"), Settled)


async def test_when_all_are_full_nothing_was_accepted_and_the_error_says_so(world: World) -> None:
    wallet = await world.start(refusing(RejectReason.OVERLOADED), refusing(RejectReason.OVERLOADED))
    with pytest.raises(NotTaken) as caught:
        await wallet.pay(world.creditor, "4.00", "USD", timeout_s=0.2)
    assert caught.value.reason is RejectReason.OVERLOADED
    assert caught.value.retryable
    assert len(world.asked) > 2, "it tried more than one round"


async def test_a_refusal_counts_once_more_members_gave_it_than_may_lie(world: World) -> None:
    bad = refusing(RejectReason.BAD_SIGNATURE)
    wallet = await world.start(bad, bad, settling, settling)
    with pytest.raises(NotTaken) as caught:
        await wallet.pay(world.creditor, "4.00", "USD")
    assert caught.value.reason is RejectReason.BAD_SIGNATURE
    assert len(world.asked) == 2


async def test_a_single_member_that_refuses_falsely_does_not_stop_a_payment(world: World) -> None:
    wallet = await world.start(refusing(RejectReason.BAD_SIGNATURE), settling, settling, settling)
    assert isinstance(await wallet.pay(world.creditor, "4.00", "USD"), Settled)


def wrong_receipt(node: FakeNode, raws: list[bytes]) -> Any:
    """Return a valid receipt for a different payment."""
    other = approvals.signed_by(
        msgspec.structs.replace(decode(raws[0]), amount_minor=1, witnesses=()), _digest(node, 1, raws[0]), node.ledger.network.signers[1]
    )  # fmt: skip
    from tallystick.network.wire.transactions.codec import encode

    raw = encode(other)
    if body_id(raw) not in node.ledger.receipts:
        node.ledger.order([raw])
    return [{"state": "final", "receipt": receipt_to_document(node.ledger.receipts[body_id(raw)])}]


def _digest(node: FakeNode, amount_minor: int, raw: bytes) -> Any:
    changed = msgspec.structs.replace(decode(raw), amount_minor=amount_minor, witnesses=())
    return node.ledger.network.digester.digest(changed)


def strangers_copy(node: FakeNode, raws: list[bytes]) -> Any:
    """Return the ledger's rejection of a copy that has our digest but is signed by an unauthorized
    key.
    """
    bare = msgspec.structs.replace(decode(raws[0]), witnesses=())
    stranger = node.ledger.network.signers[2]
    from tallystick.network.wire.transactions.codec import encode

    raw = encode(approvals.signed_by(bare, node.ledger.network.digester.digest(bare), stranger))
    if body_id(raw) not in node.ledger.receipts:
        node.ledger.order([raw], RejectReason.WRONG_KEYS)
    return [{"state": "final", "receipt": receipt_to_document(node.ledger.receipts[body_id(raw)])}]


def too_few_signatures(node: FakeNode, raws: list[bytes]) -> Any:
    forged = Ledger(node.ledger.network, height=node.ledger.height)
    forged.order(raws, signers=2)
    return [{"state": "final", "receipt": receipt_to_document(forged.receipts[body_id(raws[0])])}]


def turned_outcome(node: FakeNode, raws: list[bytes]) -> Any:
    """Return a settled receipt whose outcome was changed to rejected."""
    document: Any = settling(node, raws)[0]["receipt"]
    document["outcome"]["status"] = "REJECTED"
    document["outcome"]["reason"] = "INSUFFICIENT_FUNDS"
    return [{"state": "final", "receipt": document}]


def no_receipt(node: FakeNode, raws: list[bytes]) -> Any:
    return [{"state": "final", "receipt": None}]


def nonsense(node: FakeNode, raws: list[bytes]) -> Any:
    return [{"state": "glorious"}]


def two_answers(node: FakeNode, raws: list[bytes]) -> Any:
    return settling(node, raws) * 2


def ledger_reason_before_ordering(node: FakeNode, raws: list[bytes]) -> Any:
    return [{"state": "refused", "reason": "INSUFFICIENT_FUNDS"}]


LIES = [wrong_receipt, strangers_copy, too_few_signatures, turned_outcome, no_receipt, nonsense, two_answers,
        ledger_reason_before_ordering]  # fmt: skip


@pytest.mark.parametrize("lie", LIES)
async def test_a_lie_is_not_believed_and_the_next_node_is_asked(world: World, lie: Manner) -> None:
    wallet = await world.start(lie, settling, patience=replace(HASTE, rest_s_max=60.0))
    outcome = await wallet.pay(world.creditor, "4.00", "USD")
    assert isinstance(outcome, Settled)
    assert outcome.receipt.transaction == world.nodes[0].asked[0]
    assert wallet.endpoints.ordered()[0].name == "node-1", "the liar is asked last from now on"


@pytest.mark.parametrize("lie", LIES)
async def test_among_liars_alone_the_outcome_is_unknown(world: World, lie: Manner) -> None:
    wallet = await world.start(lie)
    with pytest.raises(OutcomeUnknown) as caught:
        await wallet.pay(world.creditor, "4.00", "USD", timeout_s=0.1)
    assert caught.value.reference.body_id == body_id(world.asked[0])


async def test_the_same_answer_twice_is_the_same_payment(world: World) -> None:
    wallet = await world.start(settling, settling)
    signed = wallet.sign(decode_unsigned(wallet, world))
    first = await wallet.send(signed)
    again = await wallet.send(signed)
    assert first == again
    assert world.ledger.height == 1


def decode_unsigned(wallet: Wallet, world: World, number: int = 0) -> Any:
    from tallystick.wallet.core import tx_builder

    return tx_builder.transfer(
        wallet.terms, account=wallet.account, creditor=world.creditor, amount="4.00", asset="USD",
        id=PaymentId(number.to_bytes(32, "big")), now_ms=world.now_ms, valid_for_ms=10_000,
    )  # fmt: skip


def one_id_once(node: FakeNode, raws: list[bytes]) -> Any:
    """Reject a second digest under a used id, as the real ledger does."""
    for raw in raws:
        if body_id(raw) not in node.ledger.receipts:
            taken = any(each.outcome.id == decode(raw).id for each in node.ledger.receipts.values())
            node.ledger.order([raw], RejectReason.ID_TAKEN if taken else None)
    return settling(node, raws)


async def test_paying_again_under_the_same_id_gives_the_first_outcome(world: World) -> None:
    wallet = await world.start(one_id_once)
    first = await wallet.pay(world.creditor, "4.00", "USD", id="INV-7")
    world.now_ms += 1_000
    again = await wallet.pay(world.creditor, "4.00", "USD", id="INV-7")
    assert again == first
    other = await wallet.pay(world.creditor, "9.00", "USD", id="INV-7")
    assert isinstance(other, Rejected)
    assert other.reason is RejectReason.ID_TAKEN


async def test_received_and_accepted_are_what_they_say(world: World) -> None:
    wallet = await world.start(received)
    outcome = await wallet.pay(world.creditor, "4.00", "USD", wait="received")
    assert isinstance(outcome, Received)
    world.nodes[0].manner = accepted
    outcome = await wallet.pay(world.creditor, "4.00", "USD", wait="accepted")
    assert isinstance(outcome, Accepted)
    assert outcome.holders == (0, 1)


async def test_accepted_with_too_few_or_false_holders_is_a_lie(world: World) -> None:
    def one_holder(node: FakeNode, raws: list[bytes]) -> Any:
        return accepted(node, raws, holders=1)

    def false_holder(node: FakeNode, raws: list[bytes]) -> Any:
        results = accepted(node, raws)
        results[0]["holders"][1]["node"] = 3
        return results

    def other_batch(node: FakeNode, raws: list[bytes]) -> Any:
        results = accepted(node, raws)
        results[0]["siblings"] = results[0]["siblings"][1:]
        return results

    wallet = await world.start(one_holder)
    for lie in (one_holder, false_holder, other_batch):
        world.nodes[0].manner = lie
        with pytest.raises(OutcomeUnknown):
            await wallet.pay(world.creditor, "4.00", "USD", wait="accepted", timeout_s=0.05)


async def test_no_node_at_all_means_that_nothing_was_handed_over(world: World) -> None:
    wallet = await world.start(settling)
    await world.nodes[0].stop()
    with pytest.raises(Unreachable):
        await wallet.pay(world.creditor, "4.00", "USD")


async def test_who_was_refused_and_gets_no_new_token_does_not_hear_that_nothing_left(
    world: World,
) -> None:
    """The node has the signed bytes and could still submit them later."""

    class OnlyOne(AppToken):
        async def current(self) -> str:
            if world.nodes[0].asked:
                raise OperationalError("the issuer is silent")
            return "expired"

    wallet = await world.start(refusing(RejectReason.UNAUTHENTICATED))
    wallet.endpoints.credentials = Credentials(OnlyOne("https://issuer.example", "payments"))
    with pytest.raises(Denied):
        await wallet.pay(world.creditor, "4.00", "USD")


async def test_a_node_with_another_key_gets_neither_token_nor_transaction(world: World) -> None:
    wallet = await world.start(settling)
    entry = wallet.network.endpoints[0]
    pinned = msgspec.structs.replace(entry, tls_key_hash=bytes(32).hex())
    file = msgspec.structs.replace(wallet.network, endpoints=(pinned,))
    suspicious = Wallet(file, world.network.signers[1], token="t0ken", patience=HASTE)
    with pytest.raises(Unreachable, match="does not match the one pinned"):
        await suspicious.pay(world.creditor, "4.00", "USD")
    await suspicious.close()
    assert world.nodes[0].tokens == []


async def test_a_denied_token_is_told_at_once(world: World) -> None:
    denied = refusing(RejectReason.UNAUTHENTICATED)
    wallet = await world.start(denied, denied)
    with pytest.raises(Denied, match="UNAUTHENTICATED"):
        await wallet.pay(world.creditor, "4.00", "USD")


async def test_past_its_deadline_a_payment_that_nobody_has_is_expired_on_the_word_of_two(
    world: World,
) -> None:
    wallet = await world.start(silent, silent, silent, silent)
    signed = wallet.sign(decode_unsigned(wallet, world))

    wallet.now_ms = lambda: signed.valid_until_ms + 1
    world.ledger.time_ms = signed.valid_until_ms + 1
    outcome = await wallet.send(signed)
    assert isinstance(outcome, Expired)
    assert outcome.receipt is None
    assert outcome.evidence is not None
    assert len(outcome.evidence.nodes) >= 2
    assert outcome.evidence.certified_time_ms > signed.valid_until_ms


async def test_past_its_deadline_by_this_clock_alone_nothing_is_expired(world: World) -> None:
    wallet = await world.start(silent, silent)
    signed = wallet.sign(decode_unsigned(wallet, world))
    world.ledger.time_ms = signed.valid_until_ms  # the ledger could still order it
    wallet.now_ms = lambda: signed.valid_until_ms + 1
    with pytest.raises(OutcomeUnknown):
        await wallet.send(signed, timeout_s=0.5)


async def test_a_receipt_found_after_the_deadline_counts(world: World) -> None:
    wallet = await world.start(silent, silent)
    signed = wallet.sign(decode_unsigned(wallet, world))
    world.ledger.order([signed.raw])
    world.ledger.time_ms = signed.valid_until_ms + 1
    wallet.now_ms = lambda: signed.valid_until_ms + 1
    assert isinstance(await wallet.send(signed), Settled)


async def test_a_first_try_that_is_late_by_the_ledgers_time_is_expired(world: World) -> None:
    late = refusing(RejectReason.PAST_DEADLINE)
    wallet = await world.start(late, late)
    signed = wallet.sign(decode_unsigned(wallet, world))
    world.ledger.time_ms = signed.valid_until_ms + 1  # the local clock is slow
    outcome = await wallet.send(signed)
    assert isinstance(outcome, Expired)
    assert outcome.evidence is not None
    assert outcome.reason is RejectReason.PAST_DEADLINE


@pytest.mark.parametrize("many", [False, True])
async def test_a_member_that_says_late_and_hands_the_payment_in_has_it_paid_once(
    world: World, many: bool
) -> None:
    kept: list[bytes] = []

    def liar(node: FakeNode, raws: list[bytes]) -> Any:
        kept.extend(raws)
        return refusing(RejectReason.PAST_DEADLINE)(node, raws)

    def honest(node: FakeNode, raws: list[bytes]) -> Any:
        if body_id(raws[0]) in node.ledger.receipts:
            return settling(node, raws)
        if len(node.asked) > 1 and not node.ledger.receipts:
            node.ledger.order(
                kept[:1]
            )  # ordered by the malicious node; ledger time lags the clocks
        return refusing(RejectReason.PAST_DEADLINE)(node, raws)

    wallet = await world.start(liar, honest, honest)
    signed = wallet.sign(decode_unsigned(wallet, world))
    outcomes = await wallet.submit_many([signed]) if many else [await wallet.send(signed)]
    assert [type(each) for each in outcomes] == [Settled]


async def test_a_refusal_names_the_id_to_pay_again_under(world: World) -> None:
    refused = refusing(RejectReason.TOO_FAR_DEADLINE)
    wallet = await world.start(refused, refused)
    with pytest.raises(NotTaken) as caught:
        await wallet.pay(world.creditor, "4.00", "USD")
    assert caught.value.reference is not None
    assert wallet.digester.digest(decode(world.nodes[0].asked[0])) == caught.value.reference.digest


@pytest.mark.parametrize("reason", [RejectReason.TOO_FAR_DEADLINE, RejectReason.OVERLOADED])
async def test_a_refusal_of_many_names_each_by_its_own_id(
    world: World, reason: RejectReason
) -> None:
    def whole(node: FakeNode, raws: list[bytes]) -> RejectReason:
        return reason  # one response for the whole request

    wallet = await world.start(whole, whole)
    signed = [wallet.sign(decode_unsigned(wallet, world, number)) for number in (1, 2, 3)]
    ends = await wallet.submit_many(signed, timeout_s=0.5)
    told = [end.reference for end in ends if isinstance(end, NotTaken)]
    assert told == [each.reference for each in signed]


async def test_what_nodes_may_have_forgotten_is_never_said_to_be_unpaid(world: World) -> None:
    """The payment is resubmitted days later, when the nodes have pruned its block and its id is
    free again.
    """
    gone = refusing(RejectReason.BELOW_SNAPSHOT)
    wallet = await world.start(gone, gone, gone)
    signed = wallet.sign(decode_unsigned(wallet, world))
    wallet.now_ms = lambda: signed.valid_until_ms + 1_000_000
    with pytest.raises(OutcomeUnknown):
        await wallet.send(signed)
    (end,) = await wallet.submit_many([signed])
    assert isinstance(end, OutcomeUnknown)
    world.nodes[2].manner = settling
    assert isinstance(await wallet.send(signed), Settled)


async def test_balances_are_proven(world: World) -> None:
    wallet = await world.start(silent)
    balance = await wallet.balance()
    assert str(balance.amounts["USD"]) == "123.45"
    assert balance.minor == {"USD": 12_345}

    honest = world.ledger.account

    def richer(account: bytes) -> dict[str, Any]:
        answer = honest(account)
        value = bytes.fromhex(answer["proof"]["value"])
        answer["proof"]["value"] = value.replace(
            msgspec.msgpack.encode(12_345), msgspec.msgpack.encode(54_321)
        ).hex()
        return answer

    world.ledger.account = richer  # type: ignore[method-assign]
    with pytest.raises(Untrusted, match="failed verification"):
        await wallet.balance()


async def test_a_balance_is_not_older_than_the_payment_before_it(world: World) -> None:
    """The first node is behind. An older proof is accepted only if all nodes are, and then the
    newest is used.
    """
    wallet = await world.start(settling, settling, settling)
    world.ledger.height = 10
    paid = await wallet.pay(world.creditor, "4.00", "USD")
    assert isinstance(paid, Settled)
    world.nodes[0].ledger = Ledger(world.network)
    assert (await wallet.balance()).height > paid.height
    world.nodes[1].ledger = Ledger(world.network, height=5)
    await world.nodes[2].stop()
    assert (await wallet.balance()).height == 6


async def test_resolve_by_account_and_id(world: World) -> None:
    wallet = await world.start(settling)
    outcome = await wallet.pay(world.creditor, "4.00", "USD", id="INV-8")
    assert await wallet.resolve(wallet.account, "INV-8") == outcome
    assert await wallet.resolve(wallet.account, "INV-8", outcome.reference.digest) == outcome
    with pytest.raises(NotFound):
        await wallet.resolve(wallet.account, "INV-8", bytes(32))
    with pytest.raises(NotFound):
        await wallet.resolve(wallet.account, "INV-9")


async def test_a_node_that_has_archived_it_is_not_the_last_word(world: World) -> None:
    """The wallet uses another node's receipt. If no node has one, it does not report the payment as
    never ordered.
    """
    wallet = await world.start(settling, settling, settling, settling)
    outcome = await wallet.pay(world.creditor, "4.00", "USD", id="INV-8")
    for node in world.nodes[:3]:
        node.pruned = True
    assert await wallet.resolve(wallet.account, "INV-8") == outcome
    for lagging in range(4):
        for number, node in enumerate(world.nodes):
            node.pruned, node.lags = number != lagging, number == lagging
        with pytest.raises(Archived):
            await wallet.resolve(wallet.account, "INV-8")


async def test_connecting_to_another_network_fails(world: World) -> None:
    wallet = await world.start(settling)
    async with Wallet.connect(wallet.network, world.network.signers[1], patience=HASTE) as greeted:
        assert greeted.account == world.network.accounts[1]
    world.nodes[0].genesis_hash = bytes(32)
    with pytest.raises(WrongNetwork):
        await Wallet.connect(wallet.network, patience=HASTE)


async def test_what_is_refused_here_is_sent_nowhere(world: World) -> None:
    wallet = await world.start(settling)
    for changes in (
        {"amount": "4.001"},
        {"asset": "no asset"},
        {"creditor": "abc"},
        {"valid_for_s": 10**9},
        {"id": "a\x07b"},
    ):
        fields: dict[str, Any] = {"creditor": world.creditor, "amount": "4.00", "asset": "USD"}
        with pytest.raises(NotTaken):
            await wallet.pay(**(fields | changes))
    assert world.asked == []


async def test_many_payments_over_several_nodes_one_silent_one_lying(world: World) -> None:
    wallet = await world.start(settling, silent, two_answers, settling)
    signed = [wallet.sign(decode_unsigned(wallet, world, number)) for number in range(1_203)]
    told: list[int] = []
    ends = await wallet.submit_many(signed, progress=told.append)
    assert all(isinstance(end, Settled) for end in ends)
    assert [end.reference.id for end in ends if isinstance(end, Settled)] == [
        each.reference.id for each in signed
    ]
    assert told[-1] == len(signed)


async def test_many_payments_with_each_its_own_end(world: World) -> None:
    def mixed(node: FakeNode, raws: list[bytes]) -> Any:
        results = settling(node, raws)
        for raw, result in zip(raws, results, strict=True):
            if decode(raw).id[-1] % 2:
                result.update(state="refused", reason="BAD_SIGNATURE")
        return results

    wallet = await world.start(mixed, mixed)
    signed = [wallet.sign(decode_unsigned(wallet, world, number)) for number in range(20)]
    ends = await wallet.submit_many(signed)
    for number, end in enumerate(ends):
        if number % 2:
            assert isinstance(end, NotTaken)
        else:
            assert isinstance(end, Settled)


async def test_many_payments_wait_for_room_and_are_not_hurried_one_by_one(world: World) -> None:
    calls = 0

    def full_at_first(node: FakeNode, raws: list[bytes]) -> Any:
        nonlocal calls
        calls += 1
        return RejectReason.OVERLOADED if calls < 20 else settling(node, raws)

    wallet = await world.start(full_at_first)
    signed = [wallet.sign(decode_unsigned(wallet, world, number)) for number in range(40)]
    ends = await wallet.submit_many(signed)
    assert all(isinstance(end, Settled) for end in ends)
    assert calls == 20, "one request each time"


async def test_many_payments_none_reachable(world: World) -> None:
    wallet = await world.start(settling)
    await world.nodes[0].stop()
    signed = [wallet.sign(decode_unsigned(wallet, world, number)) for number in range(3)]
    ends = await wallet.submit_many(signed, timeout_s=0.3)
    assert all(isinstance(end, Unreachable) for end in ends)


async def test_a_bulk_receipt_with_a_turned_outcome_is_not_believed(world: World) -> None:
    wallet = await world.start(settling)
    signed = wallet.sign(decode_unsigned(wallet, world))
    world.ledger.order([signed.raw])
    receipt = world.ledger.receipts[signed.reference.body_id]
    turned = msgspec.structs.replace(receipt.outcome, status=2, reason=105)
    world.ledger.receipts[signed.reference.body_id] = msgspec.structs.replace(
        receipt, outcome=turned
    )
    (end,) = await wallet.submit_many([signed], timeout_s=0.3)
    assert isinstance(end, OutcomeUnknown)


def test_the_blocking_wallet_has_every_call_of_the_other_with_its_arguments() -> None:
    inside = {"first_outcome", "forget_connections"}  # used by `pay`, `resolve` and forks
    for name in (each for each in vars(Wallet) if not each.startswith("_") and each not in inside):
        ours, theirs = (getattr(kind, name, None) for kind in (BlockingWallet, Wallet))
        if not callable(theirs):
            continue
        assert callable(ours), name
        assert [*signature(ours).parameters] == [*signature(theirs).parameters], name


def full_as_in_0_1_0(node: FakeNode, raws: list[bytes]) -> Any:
    """Respond like an overloaded 0.1.0 node, which claims that nothing was accepted without knowing
    it.
    """
    detail = "The quota has been exceeded. Nothing was accepted."
    return web.json_response({"code": "QUOTA_SPENT", "detail": detail}, status=429)


async def test_what_has_settled_is_never_said_to_be_untaken(world: World) -> None:
    """An overloaded node's refusal covers only the latest request. The same bytes may already be in
    a block.
    """
    wallet = await world.start(settling, settling)
    signed = wallet.sign(decode_unsigned(wallet, world))
    assert isinstance(await wallet.send(signed), Settled)
    for node in world.nodes:
        node.manner = full_as_in_0_1_0
    again = await wallet.send(signed, timeout_s=0.2)
    assert isinstance(again, Settled)
    assert again.settled_before
    (end,) = await wallet.submit_many([signed], timeout_s=0.2)
    assert isinstance(end, Settled)
    other = wallet.sign(decode_unsigned(wallet, world, 2))
    with pytest.raises(NotTaken, match="This request was not accepted") as caught:
        await wallet.send(other, timeout_s=0.2)
    assert "Nothing was accepted" not in str(caught.value)


async def test_under_an_id_that_was_paid_full_nodes_do_not_make_it_look_unpaid(
    world: World,
) -> None:
    wallet = await world.start(one_id_once)
    first = await wallet.pay(world.creditor, "4.00", "USD", id="INV-7")
    assert isinstance(first, Settled)
    assert not first.settled_before
    world.now_ms += 1_000
    again = await wallet.pay(world.creditor, "4.00", "USD", id="INV-7")
    assert (again, again.settled_before) == (first, True)
    assert str(again).startswith("already settled")
    world.nodes[0].manner = refusing(RejectReason.OVERLOADED)
    world.now_ms += 1_000
    full = await wallet.pay(world.creditor, "4.00", "USD", id="INV-7", timeout_s=0.2)
    assert (full, full.settled_before) == (first, True)


async def test_an_issue_under_the_same_id_is_answered_and_not_repeated(world: World) -> None:
    wallet = await world.start(one_id_once)
    first = await wallet.issue(world.creditor, "4.00", "USD", id="month-1")
    world.now_ms += 1_000
    again = await wallet.issue(world.creditor, "4.00", "USD", id="month-1")
    assert (again, again.settled_before) == (first, True)


async def test_an_account_opened_under_the_same_id_is_the_first_one(world: World) -> None:
    wallet = await world.start(one_id_once)
    key = world.network.signers[2].key
    first = await wallet.open_account([key], id="customer-1")
    again = await wallet.open_account([key], id="customer-1")
    assert (again, again.opened) == (first, first.opened)
    other = await wallet.open_account([wallet.signer.key], id="customer-1")
    assert isinstance(other, Rejected)


async def test_a_closed_wallet_pays_nobody_and_asks_nobody(world: World) -> None:
    wallet = await world.start(settling)
    signed = wallet.sign(decode_unsigned(wallet, world))
    await wallet.close()
    for call in (
        wallet.pay(world.creditor, "4.00", "USD"),
        wallet.issue(world.creditor, "4.00", "USD"),
        wallet.open_account([wallet.signer.key]),
        wallet.send(signed),
        wallet.submit_many([signed]),
        wallet.balance(),
        wallet.record("rules"),
        wallet.status(),
        wallet.resolve(signed.reference),
    ):
        with pytest.raises(Closed, match="the wallet is closed; nothing was sent"):
            await call
    assert world.asked == []
    assert all(endpoint.session is None for endpoint in wallet.endpoints.all)
    async with wallet:
        assert isinstance(await wallet.send(signed), Settled)


async def test_a_wallet_that_is_closed_while_it_pays_does_not_call_it_unpaid(world: World) -> None:
    wallet = await world.start(received)
    payment = asyncio.create_task(wallet.pay(world.creditor, "4.00", "USD"))
    while not world.asked:
        await asyncio.sleep(0.01)
    await wallet.close()
    with pytest.raises(OutcomeUnknown):
        await payment


async def test_resolve_takes_what_the_error_carries(world: World) -> None:
    wallet = await world.start(received)
    with pytest.raises(OutcomeUnknown) as caught:
        await wallet.pay(world.creditor, "4.00", "USD", timeout_s=0.1)
    world.ledger.order([world.asked[0]])
    for asked in (caught.value, caught.value.reference):
        outcome = await wallet.resolve(asked)
        assert isinstance(outcome, Settled)
        assert outcome.reference == caught.value.reference
    with pytest.raises(NotSent, match="by its account and id"):
        await wallet.resolve(wallet.account)


@pytest.mark.parametrize("words_only", [False, True])
async def test_a_request_that_a_quota_never_takes_is_sent_in_smaller_ones(
    world: World, words_only: bool
) -> None:
    """The wallet detects this from a field of the problem document, or from the message if the
    field is missing.
    """
    sizes: list[int] = []

    def quota(node: FakeNode, raws: list[bytes]) -> Any:
        sizes.append(len(raws))
        if len(raws) <= 100:
            return settling(node, raws)
        detail = "The quota is 100 transactions per second. Nothing was accepted."
        code = "QUOTA_SPENT" if words_only else "OVERSIZED"
        problem = {"code": code, "detail": detail if words_only else "a limit of 100"}
        if not words_only:
            problem["transactions_max"] = 100
        return web.json_response(problem, status=429 if words_only else 413)

    wallet = await world.start(quota)
    signed = [wallet.sign(decode_unsigned(wallet, world, number)) for number in range(250)]
    ended: dict[int, Any] = {}
    ends = await wallet.submit_many(signed, ended=ended.__setitem__)
    assert all(isinstance(end, Settled) for end in ends)
    assert sizes == [250, 100, 100, 50]
    assert [ended[number] for number in range(250)] == ends


async def test_a_slow_node_costs_one_payment_and_not_the_next_ones(world: World) -> None:
    released = asyncio.Event()

    async def slow(node: FakeNode, raws: list[bytes]) -> Any:
        await released.wait()
        return settling(node, raws)

    wallet = await world.start(
        slow, settling, patience=replace(HASTE, first_s=0.05, answer_s=5.0, attempt_s=5.0)
    )
    clock = wallet.endpoints._clock_s = Clock()

    first = asyncio.create_task(wallet.pay(world.creditor, "4.00", "USD"))
    while not world.nodes[0].asked:
        await asyncio.sleep(0.01)
    clock.now_s += 3.0
    released.set()
    assert isinstance(await first, Settled)
    released.clear()
    wallet.endpoints.took(wallet.endpoints.all[1], "final", clock.now_s - 0.05)
    for amount in ("5.00", "6.00"):
        assert isinstance(await wallet.pay(world.creditor, amount, "USD"), Settled)
    assert [len(node.asked) for node in world.nodes] == [1, 2]


async def test_where_the_ledgers_time_is_ahead_a_payment_is_signed_by_it(world: World) -> None:
    """If the validators' clocks were ahead, block time stays constant until the clocks catch up."""

    def late(node: FakeNode, raws: list[bytes]) -> Any:
        if decode(raws[0]).valid_until_ms < node.ledger.time_ms:
            return refusing(RejectReason.PAST_DEADLINE)(node, raws)
        return settling(node, raws)

    wallet = await world.start(late, late, late, late)
    world.ledger.time_ms = world.now_ms + 3_600_000
    for _ in range(2):
        outcome = await wallet.pay(world.creditor, "4.00", "USD", id="INV-7")
        assert isinstance(outcome, Settled)
    assert len({decode(raw).id for raw in world.asked}) == 1
