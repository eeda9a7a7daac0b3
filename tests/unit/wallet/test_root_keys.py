"""A payee credential is verified against its bank's current root keys, as reported by f+1
validators.
"""

import asyncio

import pytest

from tallystick.wallet.client import Wallet
from tallystick.wallet.core.payment_request import PaymentRequest
from tallystick.wallet.errors import NotSent, Unreachable
from tallystick.wallet.keys.signers import LocalSigner
from tallystick.wallet.verification.payee_credentials import ROOT_KEY_CACHE_MS
from tests.unit.wallet.fake_node import settling
from tests.unit.wallet.test_client import World, world
from tests.unit.wallet.test_used_ids import CALM

__all__ = ["world"]  # pytest fixture

OLD, NEW = LocalSigner(bytes([3]) * 32), LocalSigner(bytes([9]) * 32)
"""Bank B's genesis key and its replacement."""


async def payer_of(world: World, *said: LocalSigner | None) -> Wallet:
    """Return a wallet whose four nodes report these keys. None simulates a node on an older
    release.
    """
    wallet = await world.start(*[settling] * 4, patience=CALM)
    name(world, *said)
    return wallet


def name(world: World, *said: LocalSigner | None) -> None:
    for node, signer in zip(world.nodes, said, strict=True):
        node.root_keys = signer and (signer.key,)


def signed_by(signer: LocalSigner, world: World, reference: str = "order-1") -> PaymentRequest:
    shop = Wallet(world.wallets[0].network, signer, world.creditor, now_ms=lambda: world.now_ms)
    return shop.request("1.00", "USD", reference)


async def test_new_keys_count_and_old_ones_do_not_whatever_one_member_says(world: World) -> None:
    payer = await payer_of(world, OLD, NEW, NEW, NEW)
    with pytest.raises(NotSent, match="'s current keys"):
        await payer.pay_request(signed_by(OLD, world))
    assert not world.asked
    assert await payer.pay_request(signed_by(NEW, world))
    with pytest.raises(NotSent, match="'s genesis keys"):
        payer.read_request(signed_by(NEW, world))


async def test_keys_are_remembered_for_a_minute(world: World) -> None:
    payer = await payer_of(world, *[OLD] * 4)
    request = await payer.confirm_request(signed_by(OLD, world))
    name(world, *[NEW] * 4)
    world.now_ms += ROOT_KEY_CACHE_MS - 1
    assert await payer.confirm_request(request) == request
    world.now_ms += 1
    with pytest.raises(NotSent):
        await payer.confirm_request(request)


async def test_a_badge_that_does_not_fit_is_asked_about_anew(world: World) -> None:
    payer = await payer_of(world, *[OLD] * 4)
    paid = signed_by(OLD, world)
    assert await payer.pay_request(paid)
    name(world, *[NEW] * 4)
    assert await payer.confirm_request(signed_by(NEW, world))
    with pytest.raises(NotSent):
        await payer.pay_request(signed_by(OLD, world, "order-2"))
    assert (await payer.pay_request(paid)).settled_before  # type: ignore[union-attr]
    assert len(set(world.asked)) == 1


@pytest.mark.parametrize("said", [[None] * 4, [None, None, None, OLD]])
async def test_on_nodes_of_the_last_release_genesis_counts(world: World, said: list) -> None:
    payer = await payer_of(world, *said)
    assert await payer.pay_request(signed_by(OLD, world))
    with pytest.raises(NotSent):
        await payer.pay_request(signed_by(NEW, world))


async def test_one_member_that_knows_other_keys_stops_payments_by_either(world: World) -> None:
    payer = await payer_of(world, None, None, None, NEW)
    for signer in (OLD, NEW):
        with pytest.raises(Unreachable, match="the current keys of bank-b"):
            await payer.pay_request(signed_by(signer, world), timeout_s=0)
    assert not world.asked


async def test_one_member_alone_cannot_lead_back_to_genesis(world: World) -> None:
    payer = await payer_of(world, None, NEW, NEW, NEW)
    for node in world.nodes[1:]:
        await node.stop()
    with pytest.raises(Unreachable):
        await payer.pay_request(signed_by(OLD, world), timeout_s=0)


async def test_concurrent_calls_share_one_query_while_a_node_is_down(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    payer = await payer_of(world, *[OLD] * 4)
    await world.nodes[0].stop()
    call, paths = payer.endpoints.call, list[str]()

    async def counted(endpoint, method, path, **how):
        paths.append(path)
        return await call(endpoint, method, path, **how)

    monkeypatch.setattr(payer.endpoints, "call", counted)
    requests = [signed_by(OLD, world, f"order-{number}") for number in range(20)]
    assert await asyncio.gather(*map(payer.confirm_request, requests)) == requests
    assert len(paths) < 20
