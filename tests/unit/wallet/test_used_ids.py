"""A caller-chosen id is paid at most once, ever. The wallet checks for earlier use before it
signs.
"""

import dataclasses
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from msgspec.structs import replace

from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions.codec import decode
from tallystick.wallet.client import Wallet
from tallystick.wallet.core.outcomes import Expired, Rejected, Settled
from tallystick.wallet.core.signed_transaction import Signed
from tallystick.wallet.errors import Archived, NotSent, Unreachable
from tallystick.wallet.submission.used_ids import NoOutcome, Word
from tallystick.wallet.transport.network_file import NetworkFile
from tests.unit.wallet.fake_node import FakeNode, rejecting, settling
from tests.unit.wallet.networks import NOW_MS, small_network
from tests.unit.wallet.test_client import HASTE, World

CALM = dataclasses.replace(HASTE, answer_s=30.0)
"""Timeouts long enough that no response is missed on a busy machine."""

LATER_MS = 3 * 24 * 3_600_000
"""Longer than the ledger reserves an id."""


@pytest.fixture
async def world(tmp_path: Path) -> AsyncIterator[World]:
    made = World(small_network(), tmp_path)
    yield made
    await made.stop()


async def with_books(world: World) -> tuple[Wallet, FakeNode]:
    """Return a wallet whose nodes have pruned old blocks, and a books service that has all
    blocks.
    """
    first = await world.start(*[settling] * 4, patience=CALM)
    books = FakeNode("books", world.ledger, settling, None)
    entry = await books.start(world.folder)
    world.nodes.append(books)
    file = NetworkFile("small", world.network.genesis, first.network.endpoints, books=(entry,))
    wallet = Wallet(
        file, world.network.signers[1], token="t0ken", patience=CALM, now_ms=lambda: world.now_ms
    )
    wallet.checker._member_pins = first.checker._member_pins
    world.wallets.append(wallet)
    return wallet, books


async def test_what_was_paid_on_friday_is_not_paid_again_on_monday(world: World) -> None:
    wallet = await world.start(*[settling] * 4, patience=CALM)
    first = await wallet.pay(world.creditor, "4.00", "USD", id="refund-7")
    assert isinstance(first, Settled)
    world.now_ms += LATER_MS
    again = await wallet.pay(world.creditor, "4.00", "USD", id="refund-7")
    assert (again, again.settled_before, len(world.asked)) == (first, True, 1)


async def test_another_payment_under_an_old_id_is_refused_and_not_sent(world: World) -> None:
    """The ledger would accept the id again, so there can be no ID_TAKEN receipt."""
    wallet = await world.start(*[settling] * 4, patience=CALM)
    await wallet.pay(world.creditor, "4.00", "USD", id="refund-7")
    world.now_ms += LATER_MS
    with pytest.raises(NotSent, match="used for another payment, so nothing was sent") as refusal:
        await wallet.pay(world.creditor, "5.00", "USD", id="refund-7")
    assert (refusal.value.reason, len(world.asked)) == (RejectReason.ID_TAKEN, 1)


async def test_an_old_rejection_says_that_it_is_old_and_what_helps(world: World) -> None:
    wallet = await world.start(*[rejecting(RejectReason.INSUFFICIENT_FUNDS)] * 4, patience=CALM)
    first = await wallet.pay(world.creditor, "4.00", "USD", id="order-1001")
    again = await wallet.pay(world.creditor, "4.00", "USD", id="order-1001")
    assert isinstance(first, Rejected)
    assert isinstance(again, Rejected)
    assert (first.rejected_before, again.rejected_before) == (False, True)
    assert str(again).startswith("already rejected (INSUFFICIENT_FUNDS)")
    assert str(again).endswith("its id cannot be reused, so retry with a new one")


async def test_two_members_have_to_say_that_an_id_was_never_used(world: World) -> None:
    """One validator is malicious or has been offline for days."""
    wallet = await world.start(*[settling] * 4, patience=CALM)
    first = await wallet.pay(world.creditor, "4.00", "USD", id="refund-7")
    world.nodes[0].lags = True
    found = await wallet.used_ids.outcome_ever(first.reference.account, first.reference.id)
    assert found == first
    never = await wallet.used_ids.outcome_ever(first.reference.account, bytes(32))
    assert (never, never.ever) == (NoOutcome(Word.MEMBERS), True)
    assert sum(each.looked_up for each in world.nodes) <= 6


async def test_observers_are_asked_and_do_not_count(world: World) -> None:
    wallet = await world.start(*[settling] * 4, patience=CALM)
    first = await wallet.pay(world.creditor, "4.00", "USD", id="refund-7")
    observers = wallet.endpoints.ordered()[:2]
    pins = frozenset[bytes]().union(*(each.entry.pins for each in observers))
    wallet.checker._member_pins = wallet.checker._member_pins - pins
    never = await wallet.used_ids.outcome_ever(first.reference.account, bytes(32))
    assert (never, never.ever) == (NoOutcome(Word.MEMBERS), True)


async def test_nobody_is_asked_about_an_id_that_was_made_for_the_call(world: World) -> None:
    wallet = await world.start(*[settling] * 4, patience=CALM)
    await wallet.pay(world.creditor, "4.00", "USD")
    assert [each.looked_up for each in world.nodes] == [0] * 4


async def test_where_nodes_have_pruned_the_books_remember(world: World) -> None:
    wallet, _ = await with_books(world)
    first = await wallet.pay(world.creditor, "4.00", "USD", id="refund-7")
    for node in world.nodes[:4]:
        node.pruned = True
    again = await wallet.pay(world.creditor, "4.00", "USD", id="refund-7")
    assert (again, again.settled_before, len(world.asked)) == (first, True, 1)
    account = first.reference.account
    assert await wallet.used_ids.outcome_ever(account, bytes(32)) == NoOutcome(Word.BOOKS)
    assert isinstance(await wallet.pay(world.creditor, "4.00", "USD", id="refund-8"), Settled)


async def test_while_those_who_remember_are_silent_nothing_is_sent(world: World) -> None:
    wallet, books = await with_books(world)
    await wallet.pay(world.creditor, "4.00", "USD", id="refund-7")
    for node in world.nodes[:4]:
        node.pruned = True
    await books.stop()
    with pytest.raises(Unreachable, match="Nothing was sent: could not check whether this id"):
        await wallet.pay(world.creditor, "4.00", "USD", id="refund-7")
    assert len(world.asked) == 1


async def test_without_books_the_ledgers_own_reservation_protects(world: World) -> None:
    wallet = await world.start(*[settling] * 4, patience=CALM)
    for node in world.nodes:
        node.pruned = True
    word = await wallet.used_ids.outcome_ever(wallet.account, bytes(32))
    assert (word, word.ever) == (NoOutcome(Word.LEDGER), False)
    assert isinstance(await wallet.pay(world.creditor, "4.00", "USD", id="refund-7"), Settled)


@pytest.mark.parametrize("says", ["pruned", "denies"])
async def test_one_member_that_cannot_tell_is_not_enough_while_the_others_are_silent(
    world: World, says: str
) -> None:
    wallet = await world.start(*[settling] * 4, patience=CALM)
    await wallet.pay(world.creditor, "4.00", "USD", id="refund-7")
    setattr(world.nodes[0], says, True)
    for node in world.nodes[1:]:
        await node.stop()
    world.now_ms += LATER_MS
    with pytest.raises(Unreachable, match="Nothing was sent"):
        await wallet.pay(world.creditor, "4.00", "USD", id="refund-7")
    assert len(world.asked) == 1


async def test_books_that_deny_what_members_remember_get_nothing_paid_again(world: World) -> None:
    wallet, books = await with_books(world)
    await wallet.pay(world.creditor, "4.00", "USD", id="refund-7")
    for node in world.nodes[:4]:
        node.pruned, node.pruned_at = True, 1
    books.lags = True
    world.now_ms += LATER_MS
    for _ in range(2):
        with pytest.raises(Archived, match="reports that this id was used"):
            await wallet.pay(world.creditor, "4.00", "USD", id="refund-7")
    assert len(world.asked) == 1


async def test_what_somebody_else_has_signed_is_not_sent_if_it_was_paid_long_ago(
    world: World,
) -> None:
    wallet = await world.start(*[settling] * 4, patience=CALM)
    first = await wallet.pay(world.creditor, "4.00", "USD", id="refund-7")
    old = decode(world.asked[0])
    signed = wallet.sign(replace(old, valid_until_ms=old.valid_until_ms + LATER_MS, witnesses=()))
    again = await wallet.send_unless_paid(signed)
    assert (again, again.settled_before, len(world.asked)) == (first, True, 1)


async def test_a_token_that_may_not_ask_pays_as_ever(world: World) -> None:
    wallet = await world.start(*[settling] * 4, patience=CALM)
    for node in world.nodes:
        node.denies = True
    assert isinstance(await wallet.pay(world.creditor, "4.00", "USD", id="refund-7"), Settled)


async def test_the_deadline_counts_from_before_the_question(world: World) -> None:
    """If the process is suspended between the check and signing, the transaction is already
    expired, so it cannot duplicate a payment made meanwhile.
    """
    wallet = await world.start(*[settling] * 4, patience=CALM)
    ask = wallet.used_ids.outcome_ever

    async def ask_and_sleep(*names: object) -> object:
        found = await ask(*names)
        world.now_ms += LATER_MS
        return found

    wallet.used_ids.outcome_ever = ask_and_sleep
    await wallet.pay(world.creditor, "4.00", "USD", id="refund-7")
    assert decode(world.asked[0]).valid_until_ms == NOW_MS + 600_000


async def test_who_slept_hears_that_somebody_else_has_paid_and_not_that_it_expired(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    wallet = await world.start(*[settling] * 4, patience=CALM)
    pursue = wallet._pursue

    async def too_late(signed: Signed, *how: object) -> Expired:
        """Simulate another process paying with the id after the check."""
        paid = await pursue(signed, *how)
        assert isinstance(paid, Settled)
        return Expired(signed.reference, None, None)

    monkeypatch.setattr(wallet, "_pursue", too_late)
    outcome = await wallet.pay(world.creditor, "4.00", "USD", id="refund-7")
    assert isinstance(outcome, Settled)
    assert outcome.settled_before


async def test_a_member_that_still_knows_the_block_is_believed_to_know(world: World) -> None:
    """The node joined from a snapshot and has the transaction's position but not its body. Only a
    books service could supply the receipt.
    """
    wallet = await world.start(*[settling] * 4, patience=CALM)
    for node in world.nodes:
        node.pruned, node.pruned_at = True, 7
    with pytest.raises(Archived, match="reports that this id was used"):
        await wallet.pay(world.creditor, "4.00", "USD", id="refund-7")
    assert not world.asked
