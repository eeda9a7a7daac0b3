"""Two of three signers pay from a company account using only the CLI, each with their own key."""

import json
import subprocess
from pathlib import Path
from typing import Any

import pytest

from localnet.network import LocalNetwork, tallystick


def run(network: LocalNetwork, *words: str, code: int = 0) -> str:
    command = [*tallystick(*words), "--network", str(network.folder)]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == code, done.stdout + done.stderr
    return done.stdout


def said(network: LocalNetwork, *words: str) -> dict[str, Any]:
    document: dict[str, Any] = json.loads(run(network, *words, "--json"))
    return document


@pytest.mark.control(
    "PCI 3.7.6", "a multi-signature account pays only with the required number of signatures"
)
def test_nobody_pays_alone_from_an_account_of_several(network: LocalNetwork, tmp_path: Path) -> None:  # fmt: skip
    password = tmp_path / "password"
    password.write_text("two pairs of eyes\n")
    keys = []
    for name in ("anna", "ben", "cleo"):
        file = tmp_path / f"{name}.json"
        made = subprocess.run(
            tallystick("keys", "new", str(file), "--password-file", str(password), "--fast", "--json"),
            capture_output=True, text=True, check=True,
        )  # fmt: skip
        keys += ["--key", json.loads(made.stdout)["public_key"]]
    opened = said(network, "account", "open", "--as", "bank-a", *keys, "--threshold", "2")
    company = opened["opened"]
    said(network, "issue", company, "9.00", "USD", "--as", "central-bank")

    request = tmp_path / "rent.json"
    bank = ("--as", "bank-a")
    creditor = said(network, "account", "show", *bank)["account"]
    pay = ("pay", creditor, "8.50", "USD", *bank, "--account", company)
    assert said(network, *pay, "--approvals", str(request))["threshold"] == 2
    assert "already exists" in _failed(network, *pay, "--approvals", str(request))

    mine = ("--password-file", str(password), "--keystore")
    shown = run(network, "approval", "sign", str(request), *mine, str(tmp_path / "ben.json"))
    assert "8.50" in shown
    assert "1 more needed" in shown
    assert "1 of 2 signatures are missing" in _failed(network, "approval", "send", str(request), *bank)  # fmt: skip
    left = said(network, "approval", "sign", str(request), *mine, str(tmp_path / "anna.json"))
    assert (left["missing"], left["transaction"]["creditor"]) == (0, creditor)
    assert said(network, "approval", "show", str(request))["missing"] == 0
    assert said(network, "approval", "send", str(request), *bank)["outcome"] == "settled"
    assert said(network, "account", "balance", company, *bank)["balances"] == {"USD": "0.50"}


def _failed(network: LocalNetwork, *words: str) -> str:
    command = [*tallystick(*words), "--network", str(network.folder)]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 2, done.stdout + done.stderr
    return done.stderr
