"""Two of three signers pay from a company account using only the CLI, each with their own key."""

import json
import subprocess
from pathlib import Path
from typing import Any

import pytest

from localnet.network import LocalNetwork, tallystick_command


def run_cli(network: LocalNetwork, *args: str, code: int = 0) -> str:
    command = [*tallystick_command(*args), "--network", str(network.folder)]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    assert result.returncode == code, result.stdout + result.stderr
    return result.stdout


def run_cli_json(network: LocalNetwork, *args: str) -> dict[str, Any]:
    document: dict[str, Any] = json.loads(run_cli(network, *args, "--json"))
    return document


@pytest.mark.control(
    "PCI 3.7.6", "a multi-signature account pays only with the required number of signatures"
)
def test_multisig_account_pays_only_at_threshold(network: LocalNetwork, tmp_path: Path) -> None:
    password = tmp_path / "password"
    password.write_text("two pairs of eyes\n")
    keys = []
    for name in ("anna", "ben", "cleo"):
        file = tmp_path / f"{name}.json"
        result = subprocess.run(
            tallystick_command(
                "keys", "new", str(file), "--password-file", str(password), "--fast", "--json"
            ),
            capture_output=True,
            text=True,
            check=True,
        )
        keys += ["--key", json.loads(result.stdout)["public_key"]]
    opened = run_cli_json(network, "account", "open", "--as", "bank-a", *keys, "--threshold", "2")
    company = opened["opened"]
    run_cli_json(network, "issue", company, "9.00", "USD", "--id=company", "--as", "central-bank")

    request = tmp_path / "rent.json"
    bank_args = ("--as", "bank-a")
    creditor = run_cli_json(network, "account", "show", *bank_args)["account"]
    pay_args = ("pay", creditor, "8.50", "USD", *bank_args, "--account", company)
    assert run_cli_json(network, *pay_args, "--approvals", str(request))["threshold"] == 2
    assert "already exists" in _run_cli_failing(network, *pay_args, "--approvals", str(request))

    keystore_args = ("--password-file", str(password), "--keystore")
    output = run_cli(
        network, "approval", "sign", str(request), *keystore_args, str(tmp_path / "ben.json")
    )
    assert "8.50" in output
    assert "1 more needed" in output
    assert "1 of 2 signatures are missing" in _run_cli_failing(
        network, "approval", "send", str(request), *bank_args
    )
    sign_result = run_cli_json(
        network, "approval", "sign", str(request), *keystore_args, str(tmp_path / "anna.json")
    )
    assert (sign_result["missing"], sign_result["transaction"]["creditor"]) == (0, creditor)
    assert run_cli_json(network, "approval", "show", str(request))["missing"] == 0
    assert (
        run_cli_json(network, "approval", "send", str(request), *bank_args)["outcome"] == "settled"
    )
    balance = run_cli_json(network, "account", "balance", company, "--confirmed", *bank_args)
    assert balance["balances"] == {"USD": "0.50"}


def _run_cli_failing(network: LocalNetwork, *args: str) -> str:
    command = [*tallystick_command(*args), "--network", str(network.folder)]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    assert result.returncode == 2, result.stdout + result.stderr
    return result.stderr
