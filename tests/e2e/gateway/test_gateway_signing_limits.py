"""A gateway with one key of its account rejects a payment that needs a second person."""

import uuid
from collections.abc import Iterator

import pytest

from localnet.gateway import LocalGateway
from localnet.network import LocalNetwork
from tallystick import LocalSigner
from tallystick.common.clock import unix_ms
from tallystick.testing import RunningNetwork
from tallystick.wallet.core import approvals
from tests.e2e.gateway.stepped_gateway import build_message, fetch_payee_balance, run_gateway
from tests.networks import run_network
from tests.unit.services.iso.instant_samples import build_instant


@pytest.fixture
def network(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningNetwork]:
    """A network on which the gateway's key of bank-a can pay 2.00 EUR in 24 hours."""
    folder = tmp_path_factory.mktemp("gateway-limits") / "network"
    with run_network(folder, members=1) as network:
        network.start_books()
        network.fund(network.account("bank-a"), "100.00", "EUR")
        LocalGateway(LocalNetwork(network.folder), "bank-a", passes=False).create_config()
        signers = network.signer("bank-a"), LocalSigner.generate()
        keys = tuple(signer.key for signer in signers)
        with network.blocking_wallet("bank-a") as bank:
            assert bank.replace_keys(keys, 2)
            change = bank.plan_signing_limits({"EUR": ("2", "2")})
            approval = approvals.create_approval(change, bank.wallet.digester, keys, 2)
            for signer in signers:
                approval = approvals.sign(approval, signer)
            assert bank.send(approvals.build_signed_transaction(approval))
        yield network


async def test_payment_above_the_limit_is_rejected_at_once(network: RunningNetwork) -> None:
    async with run_gateway(network.folder / "hubs" / "bank-a") as gateway:
        for amount, status in (("2.01", "RJCT AM14"), ("2.00", "ACSC"), ("0.01", "RJCT AM14")):
            message = build_message(str(uuid.uuid4()), amount=amount)
            assert await gateway.answers(message) == [status], gateway.responses[0]
        assert "Set request_approval in iso.toml" in gateway.responses[0]
    folder = network.folder / "hubs" / "bank-a"
    async with run_gateway(folder, request_approval=True, instant=True) as gateway:
        message = build_instant(str(uuid.uuid4()), unix_ms(), "2.01")
        assert await gateway.answers(message) == ["RJCT AM14"]  # it never awaits approval
    assert await fetch_payee_balance(network) == 200
