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
from tallystick.wallet.errors import NotTaken, OutcomeUnknown, Untrusted
from tallystick.wallet.transport.network_file import NetworkFile
from tests.pauses import without_pauses
from tests.unit.wallet.fake_node import (
    FakeNode,
    Manner,
    problem,
    received,
    refusing,
    settling,
    silent,
)
from tests.unit.wallet.networks import small_network
from tests.unit.wallet.test_client import HASTE, World, decode_unsigned


@pytest.fixture
async def world(tmp_path: Path) -> AsyncIterator[World]:
    with without_pauses():  # these wallets have a 0.2 s timeout
        made = World(small_network(), tmp_path)
        yield made
        await made.stop()


def _copied_by_a_stranger(world: World, raw: bytes) -> bytes:
    """Return the same transaction signed by another key, as a malicious validator could order it to
    confuse the payer.
    """
    stranger = world.network.signers[2]
    transaction = decode(raw)
    signature = stranger.sign(world.network.digester.digest(transaction))
    witness = Witness(SUITE_SECP256K1_EIP712, stranger.key, signature)
    return encode(msgspec.structs.replace(transaction, witnesses=(witness,)))


@pytest.mark.parametrize("by_digest", [True, False])
async def test_a_strangers_rejected_copy_does_not_answer_for_the_id(
    world: World, by_digest: bool
) -> None:
    wallet = await world.start(received)
    mine = await wallet.pay(world.creditor, "4.00", "USD", id="INV-1", wait="received")
    assert isinstance(mine, Received)
    copy = _copied_by_a_stranger(world, world.asked[0])
    world.ledger.order([copy], RejectReason.WRONG_KEYS)
    digest = mine.reference.digest if by_digest else None
    # Trusting this receipt would report the payment as unpaid, while the payer's own transaction
    # may still settle.
    with pytest.raises(Untrusted, match="did not consume the id"):
        await wallet.resolve(wallet.account, "INV-1", digest)


async def test_a_later_repeat_does_not_answer_for_the_one_that_took_the_id(world: World) -> None:
    wallet = await world.start(received)
    repeat = await wallet.pay(world.creditor, "4.00", "USD", id="INV-1", wait="received")
    world.ledger.order([world.asked[0]], RejectReason.ID_TAKEN)
    with pytest.raises(Untrusted, match="did not consume the id"):
        await wallet.resolve(wallet.account, "INV-1")
    # It is the correct outcome for that specific digest.
    own = await wallet.resolve(wallet.account, "INV-1", repeat.reference.digest)
    assert isinstance(own, Rejected)


async def test_a_liar_with_a_copys_receipt_does_not_hide_the_payment_that_another_node_proves(
    world: World,
) -> None:
    wallet = await world.start(received, settling)
    await wallet.pay(world.creditor, "4.00", "USD", id="INV-1", wait="received")
    raw = world.asked[0]
    liar, honest = world.nodes
    lies = type(world.ledger)(world.network, height=10)
    lies.order([_copied_by_a_stranger(world, raw)], RejectReason.WRONG_KEYS)
    liar.ledger = lies
    settling(honest, [raw])
    assert isinstance(await wallet.resolve(wallet.account, "INV-1"), Settled)


async def test_a_payment_that_still_waits_is_pending_though_the_node_names_no_body(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def waiting(node: FakeNode, request: web.Request) -> web.Response:
        if "receipts" in request.path:
            return problem(RejectReason.NOT_FOUND)
        # The exact response of a real node while the transaction is pending.
        names = request.match_info
        answer = {"account": names["account"], "id": names["id"], "state": "received"}
        nulls = ("digest", "body_id", "status", "reason", "height", "index", "opened")
        return web.json_response(answer | dict.fromkeys(nulls))

    monkeypatch.setattr(FakeNode, "_missing", waiting)
    wallet = await world.start(received)
    outcome = await wallet.resolve(wallet.account, "INV-1")
    assert isinstance(outcome, Pending)
    assert (outcome.state, outcome.reference.id) == ("received", parse_id("INV-1"))


def _with_two_addresses(world: World, wallet: Wallet) -> Wallet:
    """Return a copy of the wallet whose network file lists the first validator twice."""
    first, *others = wallet.network.endpoints
    twice = (first, msgspec.structs.replace(first, name="again"), *others)
    file = NetworkFile("small", world.network.genesis, twice)
    made = Wallet(file, wallet.signer, patience=HASTE, now_ms=lambda: world.now_ms)
    made.checker._member_pins = wallet.checker._member_pins
    world.wallets.append(made)
    return made


async def test_a_member_with_two_addresses_refuses_once(world: World) -> None:
    wallet = _with_two_addresses(
        world, await world.start(refusing(RejectReason.BAD_SIGNATURE), settling, settling)
    )
    assert isinstance(await wallet.pay(world.creditor, "4.00", "USD"), Settled)
    everybody = _with_two_addresses(
        world, await world.start(*[refusing(RejectReason.BAD_SIGNATURE)] * 2)
    )
    with pytest.raises(NotTaken):
        await everybody.pay(world.creditor, "4.00", "USD")


async def test_a_member_with_two_addresses_does_not_prove_alone_that_a_payment_expired(
    world: World,
) -> None:
    wallet = _with_two_addresses(world, await world.start(received))
    world.now_ms += 10_000
    signed_until_ms = world.now_ms + 1_000

    def later() -> int:
        return signed_until_ms + 1

    outcome = await wallet.pay(world.creditor, "4.00", "USD", valid_for_s=1, wait="received")
    assert isinstance(outcome, Received)
    raw = world.asked[0]
    wallet.now_ms = later
    world.ledger.time_ms = signed_until_ms + 1
    with pytest.raises(OutcomeUnknown):
        await wallet.send(decode(raw), timeout_s=1.0)


def _behind(refusal: RejectReason, times: int = 1) -> Manner:
    """Return the behaviour of an honest but lagging node, which refuses a valid transaction and
    settles it later.
    """
    asked = 0

    def manner(node: FakeNode, raws: list[bytes]) -> Any:
        nonlocal asked
        asked += 1
        return refusing(refusal)(node, raws) if asked <= times else settling(node, raws)

    return manner


@pytest.mark.parametrize("reason", [RejectReason.WRONG_KEYS, RejectReason.UNKNOWN_ACCOUNT])
async def test_nodes_that_do_not_know_an_accounts_new_keys_yet_do_not_say_that_nothing_was_paid(
    world: World, reason: RejectReason
) -> None:
    """The first node may have the transaction. If told that it was not accepted, the payer would
    pay again with a new id.
    """
    wallet = await world.start(silent, _behind(reason), _behind(reason))
    assert isinstance(await wallet.pay(world.creditor, "4.00", "USD"), Settled)
    assert len(set(world.asked)) == 1


async def test_one_liar_and_one_that_is_behind_do_not_say_together_that_nothing_was_paid(
    world: World,
) -> None:
    """Only the malicious node gives a reason that is independent of ledger state."""
    liar = refusing(RejectReason.BAD_SIGNATURE)
    wallet = await world.start(silent, liar, _behind(RejectReason.WRONG_KEYS, times=2), silent)
    assert isinstance(await wallet.pay(world.creditor, "4.00", "USD"), Settled)


async def test_a_token_that_ends_meanwhile_does_not_unsay_what_was_handed_over(
    world: World,
) -> None:
    denied = refusing(RejectReason.UNAUTHENTICATED)
    wallet = await world.start(silent, denied, denied)
    with pytest.raises(OutcomeUnknown, match="UNAUTHENTICATED"):
        await wallet.pay(world.creditor, "4.00", "USD")


async def test_among_many_one_with_the_wrong_keys_is_refused_and_its_node_no_liar(
    world: World,
) -> None:
    def honest(node: FakeNode, raws: list[bytes]) -> Any:
        return [
            {"state": "refused", "reason": "WRONG_KEYS"} if raw == stale.raw else settled
            for raw, settled in zip(raws, settling(node, raws), strict=True)
        ]

    wallet = await world.start(honest, honest)
    good, stale = (wallet.sign(decode_unsigned(wallet, world, number)) for number in range(2))
    ends = await wallet.submit_many([good, stale])
    assert isinstance(ends[0], Settled)
    assert isinstance(ends[1], NotTaken)
    assert ends[1].reason is RejectReason.WRONG_KEYS
    assert [each.failures for each in wallet.endpoints.all] == [0, 0]
    assert world.asked.count(stale.raw) == 2, "asked no more often than two voices need"
