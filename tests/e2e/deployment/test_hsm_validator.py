"""A validator process whose vote key is in a token and whose other keys are encrypted."""

import subprocess
from pathlib import Path

import pytest

from localnet.gateway import get_root_account, open_root_wallet
from localnet.network import LocalNetwork, tallystick_command
from localnet.waiting import TIMEOUT_S, wait_until
from servers.softhsm import SoftHsm
from tallystick.errors import WalletError

BANK = "bank-a"


def reports_missing_token(network: LocalNetwork) -> bool:
    """Return whether `/readyz` names the cause, or the node had to sign and has exited already."""
    try:
        status, body = network.get(BANK, "/readyz")
    except OSError:
        return not network.running[BANK].is_running
    return status == 503 and b"the vote key cannot sign" in body


def test_validator_exits_without_hardware_token_and_resumes_with_it(
    hsm: SoftHsm, tmp_path: Path
) -> None:
    network = LocalNetwork.init(tmp_path / "network", members=1, vote_key=hsm.uri("bank", "vote"))
    config = network.node_folder(BANK) / "node.toml"
    config.write_text("vote_key_timeout_ms = 10000\n" + config.read_text())
    command = tallystick_command("node", "encrypt-keys", "--tls", "--config", str(config))
    subprocess.run(command, check=True, capture_output=True)
    account = get_root_account(network, BANK)
    try:
        network.start_all(observer=False)
        with open_root_wallet(network, "central-bank") as issuer:
            assert issuer.issue(account, "1.00", "EUR")
            hsm.remove_token("bank")
            wait_until(lambda: reports_missing_token(network), "the node is still ready")
            with pytest.raises(WalletError):
                issuer.issue(account, "2.00", "EUR", id="second", timeout_s=3)
        assert network.running[BANK].process.wait(TIMEOUT_S) == 1  # 70 would prevent a restart
        assert "cannot sign: vote_key" in (config.parent / "node.log").read_text()

        hsm.insert_token("bank")
        network.start(BANK)
        network.wait_ready(BANK)
        with open_root_wallet(network, "central-bank") as issuer:
            assert issuer.issue(account, "2.00", "EUR", id="second")
        with open_root_wallet(network, BANK) as bank:
            assert bank.balance().amounts["EUR"] == 3
    finally:
        network.stop()
