"""Only a bank's own gateway can send on its behalf, and messages go only to a gateway with a
trusted descriptor.
"""

import asyncio

import aiohttp
import pytest
from aiohttp import web
from msgspec import structs

from tallystick.network.wire.errors import Refused
from tallystick.services.iso.interbank import envelope as envelopes
from tallystick.services.iso.interbank.envelope import ENVELOPE, Batch, seal
from tallystick.services.iso.interbank.peer_client import PATH
from tallystick.services.iso.interbank.sender import DeliveryFailure, _passed
from tests.books.ledgers import ALDER, BIRCH, CEDAR
from tests.unit.services.iso.interbank.hubs import handed, hubs


def payment_of(town, number=1):
    return handed(town, town.root(ALDER), town.root(BIRCH), number)


def sealed(hub, to, payment, own=None):
    """Return an encrypted envelope from this gateway."""
    own = own or hub.card
    return seal(Batch(1, (_passed(payment),), ()), own, signing(hub, own), to)


def signing(hub, card):
    return hub.passing._own._keys.signing[card.signing_key]


def signed_again(envelope, hub):
    """Return the envelope re-signed with this gateway's key."""
    bare = structs.replace(envelope, signature=bytes(64))
    signature = signing(hub, hub.card).sign(envelopes._signed(bare))
    return ENVELOPE.encode(structs.replace(bare, signature=signature))


async def refusal(hub, body):
    with pytest.raises(Refused) as refused:
        await hub.taking.take(body)
    return refused.value.detail


async def test_an_envelope_counts_only_as_it_was_made_and_for_the_bank_that_it_was_sealed_for(
    town, tmp_path
):
    async with hubs(tmp_path, town, ALDER, BIRCH, CEDAR) as (alder, birch, cedar):
        whole = sealed(alder, birch.card, payment_of(town))
        assert "is addressed to bank" in await refusal(cedar, whole)
        for cut in (0, 1, 500, len(whole) - 1):
            await refusal(birch, whole[:cut])
        await refusal(birch, whole + b"\0")

        sent = ENVELOPE.decode(whole)
        seen = structs.replace(sent, card=cedar.card)  # another bank replays the envelope
        assert "signature does not match" in await refusal(birch, ENVELOPE.encode(seen))
        assert "different pair of banks" in await refusal(birch, signed_again(seen, cedar))
        turned = structs.replace(sent, sealed=sent.sealed[:-1] + bytes([sent.sealed[-1] ^ 1]))
        assert "cannot decrypt" in await refusal(birch, signed_again(turned, alder))
        other_key = structs.replace(birch.card, sealing_key=cedar.card.sealing_key)
        strange = sealed(alder, other_key, payment_of(town))
        assert "does not have" in await refusal(birch, strange)
        assert await birch.taking.take(whole)


async def test_only_the_keys_that_a_bank_has_today_say_which_hub_is_its_own(town, tmp_path):
    async with hubs(tmp_path, town, ALDER, BIRCH) as (alder, birch):
        town.seal(town.replaces_keys(town.root(BIRCH), 77))
        (end,) = await alder.passing.hand_over(BIRCH, [payment_of(town)])
        assert (end.code, "ask that bank for a new descriptor" in end.sentence) == ("", True)
        birch.known_key = 77
        await alder.cards.know(birch.renew_card(2))
        (root,) = await alder.passing.hand_over(BIRCH, [payment_of(town)])
        assert isinstance(root, bytes)


async def test_cards_of_strangers_and_older_ones_are_refused_with_a_reason(town, tmp_path):
    async with hubs(tmp_path, town, ALDER, BIRCH) as (alder, birch):
        old, new = birch.card, birch.renew_card(5)
        await alder.cards.know(new)
        later = town.now_ms + 3_600_000
        for card, why in (
            (old, "descriptor is outdated"),
            (structs.replace(new, made_ms=6), "0 of the 1 required signatures"),
            (structs.replace(new, chain=7), "another network"),
            (birch.sign(structs.replace(new, made_ms=later)), "in the future"),
            (
                birch.sign(structs.replace(new, url="http://127.0.0.1:80")),
                "not a valid gateway address",
            ),
            (birch.sign(structs.replace(new, sealing_key=bytes(32))), "the same creation time"),
        ):
            with pytest.raises(Refused, match=why):
                await alder.cards.know(card)


async def test_new_keys_are_known_by_themselves_and_what_is_sealed_for_old_ones_still_opens(
    town, tmp_path
):
    async with hubs(tmp_path, town, ALDER, BIRCH) as (alder, birch):
        new = birch.renew_card(2)
        (root,) = await alder.passing.hand_over(BIRCH, [payment_of(town)])
        assert isinstance(root, bytes)
        assert await alder.cards.approved_descriptor(BIRCH) == new
        before, _ = alder.card, alder.renew_card(3)
        (root,) = await alder.passing.hand_over(BIRCH, [payment_of(town, 2)])
        assert isinstance(root, bytes)
        late = sealed(alder, new, payment_of(town, 3), before)
        assert "descriptor is outdated" in await refusal(birch, late)


async def test_a_hub_that_has_moved_is_called_only_after_a_person_has_agreed(town, tmp_path):
    async with hubs(tmp_path, town, ALDER, BIRCH) as (alder, birch):
        moved = birch.renew_card(2, url="https://127.0.0.1:1")
        await alder.cards.store_received(moved)
        (end,) = await alder.passing.hand_over(BIRCH, [payment_of(town)])
        assert "the unapproved address https://127.0.0.1:1;" in end.sentence
        await alder.cards.know(moved)
        assert await alder.cards.approved_descriptor(BIRCH) == moved


async def test_a_hub_without_a_card_and_one_that_does_not_answer_may_be_tried_again(town, tmp_path):
    async with hubs(tmp_path, town, ALDER, BIRCH) as (alder, birch):
        (end,) = await alder.passing.hand_over(CEDAR, [payment_of(town)])
        why = "the gateway of bank 4 is unknown; get its descriptor and run `tallystick iso trust FILE`"
        assert end == DeliveryFailure("", why)
        await birch.runner.cleanup()
        (end,) = await alder.passing.hand_over(BIRCH, [payment_of(town)])
        assert (end.code, "cannot reach" in end.sentence) == ("", True)


async def test_nothing_is_said_to_another_key_and_no_redirect_is_followed(
    town, tmp_path, monkeypatch
):
    async with hubs(tmp_path, town, ALDER, BIRCH, CEDAR) as (alder, birch, cedar):
        heard = []

        async def elsewhere(request):
            heard.append(await request.read())
            raise web.HTTPTemporaryRedirect(cedar.url + PATH)

        monkeypatch.setattr(cedar.taking, "handle", elsewhere)
        await alder.cards.know(birch.renew_card(2, url=cedar.url))
        (end,) = await alder.passing.hand_over(BIRCH, [payment_of(town)])
        assert ("does not match the one pinned" in end.sentence, heard) == (True, [])
        monkeypatch.setattr(birch.taking, "handle", elsewhere)
        await alder.cards.know(birch.renew_card(3))
        (end,) = await alder.passing.hand_over(BIRCH, [payment_of(town)])
        assert (end.code, "returned HTTP 307" in end.sentence, len(heard)) == ("", True, 1)


async def test_whoever_sends_too_much_or_too_slowly_is_cut_off(town, tmp_path, monkeypatch):
    async with hubs(tmp_path, town, BIRCH) as (birch,):
        monkeypatch.setattr("tallystick.services.iso.interbank.bounds.ENVELOPE_BYTES_MAX", 1_000)

        async def endless():
            yield b"x" * 10
            await asyncio.Event().wait()

        async def large():
            for _ in range(3):
                yield b"x" * 400

        async def answer(body):
            async with session.post(birch.url + PATH, data=body, ssl=False) as said:
                return (await said.json(content_type=None))["detail"]

        async with aiohttp.ClientSession() as session:
            assert "exceeds the limit" in await answer(large())
            monkeypatch.setattr("tallystick.services.iso.interbank.receiver.READ_S", 0.05)
            assert "was not received within" in await answer(endless())
