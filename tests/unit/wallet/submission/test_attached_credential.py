"""A payee credential is sent beside a payment."""

import pytest
from aiohttp import web

from tallystick.wallet.core.outcomes import Settled
from tallystick.wallet.submission.attached_credential import attach_payee_credential
from tests.unit.wallet.fake_cluster import FakeCluster, fake_cluster
from tests.unit.wallet.fake_node import FakeNode, settle_all

__all__ = ["fake_cluster"]  # pytest fixture


async def test_credential_is_sent_only_inside_its_context_manager(
    fake_cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    received, handle_submit = [], FakeNode._handle_submit

    async def record_credentials(node: FakeNode, request: web.Request) -> web.Response:
        received.append((await request.json()).get("payee_credentials"))
        return await handle_submit(node, request)

    monkeypatch.setattr(FakeNode, "_handle_submit", record_credentials)
    wallet = await fake_cluster.start(settle_all)
    with attach_payee_credential("B"):
        assert isinstance(await wallet.pay(fake_cluster.creditor, "4.00", "USD"), Settled)
    assert isinstance(await wallet.pay(fake_cluster.creditor, "5.00", "USD"), Settled)
    assert received == [["B"], None]
