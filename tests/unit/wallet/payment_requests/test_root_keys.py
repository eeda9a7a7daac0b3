"""A payee credential is verified against its bank's current root keys, as reported by f+1
validators.
"""

import asyncio

import pytest

from tallystick.network.wire.bank_directory import BankSummary
from tallystick.wallet.client import Wallet
from tallystick.wallet.core.payment_request import PaymentRequest
from tallystick.wallet.errors import NotSent, Unreachable
from tallystick.wallet.keys.signers import LocalSigner
from tallystick.wallet.verification.payee_credentials import ROOT_KEY_CACHE_MS
from tests.unit.wallet.fake_cluster import LONG_TIMEOUTS, FakeCluster, fake_cluster
from tests.unit.wallet.fake_node import settle_all

__all__ = ["fake_cluster"]  # pytest fixture

OLD, NEW = LocalSigner(bytes([3]) * 32), LocalSigner(bytes([9]) * 32)
"""Bank B's genesis key and its replacement."""


async def start_payer(fake_cluster: FakeCluster, *signers: LocalSigner | None) -> Wallet:
    """Return a wallet whose four nodes report these keys. None simulates a node that
    lags.
    """
    wallet = await fake_cluster.start(*[settle_all] * 4, timeouts=LONG_TIMEOUTS)
    set_root_keys(fake_cluster, *signers)
    return wallet


def set_root_keys(fake_cluster: FakeCluster, *signers: LocalSigner | None) -> None:
    for node, signer in zip(fake_cluster.nodes, signers, strict=True):
        node.root_keys, node.lags = signer and (signer.key,), signer is None


def request_signed_by(
    signer: LocalSigner, fake_cluster: FakeCluster, reference: str = "order-1"
) -> PaymentRequest:
    shop = Wallet(
        fake_cluster.wallets[0].network,
        signer,
        fake_cluster.creditor,
        now_ms=lambda: fake_cluster.now_ms,
    )
    return shop.request("1.00", "USD", reference)


async def test_current_keys_are_used_despite_one_dissenting_validator(
    fake_cluster: FakeCluster,
) -> None:
    payer = await start_payer(fake_cluster, OLD, NEW, NEW, NEW)
    with pytest.raises(NotSent, match="'s current keys"):
        await payer.pay_request(request_signed_by(OLD, fake_cluster))
    assert not fake_cluster.submitted
    assert await payer.pay_request(request_signed_by(NEW, fake_cluster))
    with pytest.raises(NotSent, match="'s genesis keys"):
        payer.read_request(request_signed_by(NEW, fake_cluster))


async def test_root_keys_are_cached_for_one_minute(fake_cluster: FakeCluster) -> None:
    payer = await start_payer(fake_cluster, *[OLD] * 4)
    request = await payer.verify_request(request_signed_by(OLD, fake_cluster))
    set_root_keys(fake_cluster, *[NEW] * 4)
    fake_cluster.now_ms += ROOT_KEY_CACHE_MS - 1
    assert await payer.verify_request(request) == request
    fake_cluster.now_ms += 1
    with pytest.raises(NotSent):
        await payer.verify_request(request)


async def test_credential_mismatch_refreshes_cached_keys(fake_cluster: FakeCluster) -> None:
    payer = await start_payer(fake_cluster, *[OLD] * 4)
    paid = request_signed_by(OLD, fake_cluster)
    assert await payer.pay_request(paid)
    set_root_keys(fake_cluster, *[NEW] * 4)
    assert await payer.verify_request(request_signed_by(NEW, fake_cluster))
    with pytest.raises(NotSent):
        await payer.pay_request(request_signed_by(OLD, fake_cluster, "order-2"))
    assert (await payer.pay_request(paid)).settled_before  # type: ignore[union-attr]
    assert len(set(fake_cluster.submitted)) == 1


async def test_neither_key_is_trusted_if_only_one_validator_reports_rotation(
    fake_cluster: FakeCluster,
) -> None:
    payer = await start_payer(fake_cluster, None, None, None, NEW)
    for signer in (OLD, NEW):
        with pytest.raises(Unreachable, match="the current keys of bank-b"):
            await payer.pay_request(request_signed_by(signer, fake_cluster), timeout_s=0)
    assert not fake_cluster.submitted


async def test_single_validator_cannot_force_genesis_keys(fake_cluster: FakeCluster) -> None:
    payer = await start_payer(fake_cluster, None, NEW, NEW, NEW)
    for node in fake_cluster.nodes[1:]:
        await node.stop()
    with pytest.raises(Unreachable):
        await payer.pay_request(request_signed_by(OLD, fake_cluster), timeout_s=0)


async def test_concurrent_calls_share_one_key_query(
    fake_cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    payer = await start_payer(fake_cluster, *[OLD] * 4)
    await fake_cluster.nodes[0].stop()
    real_call, paths = payer.endpoints.call, list[str]()

    async def recording_call(endpoint, method, path, **options):
        paths.append(path)
        return await real_call(endpoint, method, path, **options)

    monkeypatch.setattr(payer.endpoints, "call", recording_call)
    requests = [request_signed_by(OLD, fake_cluster, f"order-{number}") for number in range(20)]
    assert await asyncio.gather(*map(payer.verify_request, requests)) == requests
    assert len(paths) < 20


ADMITTED = 77


def request_of_admitted_bank(fake_cluster: FakeCluster) -> PaymentRequest:
    shop = Wallet(
        fake_cluster.wallets[0].network,
        NEW,
        fake_cluster.creditor,
        now_ms=lambda: fake_cluster.now_ms,
    )
    shop.checker.banks = shop.banks.with_updates([BankSummary(ADMITTED, "bank-e")])
    badge = shop.sign_payee_credential(fake_cluster.creditor, "Shop", bank=ADMITTED)
    return shop.request("1.00", "USD", "order-1", badge=badge)


@pytest.mark.parametrize("dissent", ["Trusted Bank", None])
async def test_one_validator_cannot_rename_or_hide_admitted_bank(
    fake_cluster: FakeCluster, dissent: str | None
) -> None:
    payer = await start_payer(fake_cluster, *[NEW] * 4)
    for node, name in zip(fake_cluster.nodes, [dissent, *["bank-e"] * 3], strict=True):
        node.admitted_name = name
    assert await payer.pay_request(request_of_admitted_bank(fake_cluster))
    assert payer.banks.name_of(ADMITTED) == "bank-e"


async def test_one_validator_cannot_invent_a_bank(fake_cluster: FakeCluster) -> None:
    payer = await start_payer(fake_cluster, *[NEW] * 4)
    for node in fake_cluster.nodes[1:]:
        node.admitted_name = None
    with pytest.raises(Unreachable):
        await payer.verify_request(request_of_admitted_bank(fake_cluster), timeout_s=0.01)
    fake_cluster.nodes[0].admitted_name = None
    with pytest.raises(NotSent, match="bank 77, which is not on this network"):
        await payer.pay_request(request_of_admitted_bank(fake_cluster))
    assert ADMITTED not in payer.banks
    assert not fake_cluster.submitted
