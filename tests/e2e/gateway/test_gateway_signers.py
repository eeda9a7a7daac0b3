"""A gateway whose key is in a token, and one whose key cannot meet its account's threshold."""

import asyncio
import uuid
from collections.abc import Iterator
from pathlib import Path

import pytest
from structlog.testing import capture_logs

from servers.softhsm import SoftHsm
from tallystick.services.iso import worker
from tallystick.services.iso.config import load_config
from tests.e2e.gateway.gateway_network import GatewayNetwork, run_gateway_network
from tests.e2e.gateway.stepped_gateway import build_message, fetch_payee_balance, run_gateway
from tests.unit.wallet.key_files import create_key


@pytest.fixture(scope="module")
def net(tmp_path_factory: pytest.TempPathFactory) -> Iterator[GatewayNetwork]:
    folder = tmp_path_factory.mktemp("signers") / "network"
    with run_gateway_network(folder, ("bank-a", "bank-b", "bank-c")) as network:
        network.fund(network.settlement("bank-a"), "10000.00", "EUR")
        yield network


async def test_payment_waits_for_removed_hardware_token_and_settles_once(
    net: GatewayNetwork, hsm: SoftHsm, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(worker, "ERROR_PAUSE_S", 0)
    gateway_dir = net.copy_gateway(tmp_path / "gateway")
    uri, config = hsm.uri("bank", "gateway"), gateway_dir / "iso.toml"
    lines = config.read_text().splitlines(keepends=True)
    other_settings = [line for line in lines if not line.startswith(("keystore", "password"))]
    config.write_text(f'keystore = "{uri}"\n' + "".join(other_settings))
    assert load_config(config).password is None
    await asyncio.to_thread(net.replace_gateway_key, "bank-a", create_key(uri))
    balance_before = await fetch_payee_balance(net)

    async with run_gateway(gateway_dir) as gateway:
        monitor, gateway_worker = gateway.gateway.monitor, gateway.gateway.worker
        assert await gateway.answers(build_message(str(uuid.uuid4()), amount="1.00")) == ["ACSC"]
        hsm.remove_token("bank")
        await monitor.check_signer()
        assert "the token is not present" in gateway_worker.blocking_error
        await gateway.take(build_message(str(uuid.uuid4()), amount="2.00"))
        await gateway_worker._process_batch(
            await gateway_worker._read_due_messages(gateway_worker._ordinary)
        )
        assert "the token is not present" in gateway_worker._error  # and the message stays due
        hsm.insert_token("bank")
        await monitor.check_signer()
        assert await gateway.process_messages() == ["ACSC"]
        assert gateway_worker.signer_error == ""
    assert await fetch_payee_balance(net) == balance_before + 3_00


async def test_unreachable_signature_threshold_is_reported_at_startup(
    net: GatewayNetwork, tmp_path: Path
) -> None:
    gateway_dir = net.copy_gateway(tmp_path / "gateway", "bank-c")
    await asyncio.to_thread(net.gateways["bank-c"].set_signing_limits, {})
    async with run_gateway(gateway_dir) as gateway:
        with capture_logs() as logs:
            await gateway.gateway.monitor.check()
        assert "requires 2 signatures" in gateway.gateway.worker.blocking_error
        assert "cannot make payments" in [entry["event"] for entry in logs]
