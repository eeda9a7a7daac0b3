"""Runs `tallystick fraud` commands in a folder with two approvers."""

import json
from pathlib import Path

import pytest
from typer.testing import CliRunner, Result

from tallystick.cli.fraud.commands import fraud_app
from tallystick.wallet.keys.signers import LocalSigner


@pytest.fixture
def service_dir(tmp_path: Path) -> Path:
    """A fraud.toml with two approvers, and their keys."""
    approver_lines = []
    for number, name in enumerate(("anna", "ben"), 1):
        signer = LocalSigner(bytes([number]) * 32)
        (tmp_path / f"{name}.json").write_text(json.dumps(signer.to_keystore("secret", fast=True)))
        approver_lines.append(f'{name} = "{signer.key.hex()}"')
    (tmp_path / "password").write_text("secret\n")
    (tmp_path / "fraud.toml").write_text("[people]\n" + "\n".join(approver_lines) + "\n")
    return tmp_path


def run_fraud(folder: Path, command: str, *args: str, by: str = "") -> Result:
    signer_args = (
        "--as",
        by,
        "-k",
        str(folder / f"{by}.json"),
        "--password-file",
        str(folder / "password"),
    )
    argv = [command, *args, "--config", str(folder / "fraud.toml"), *(signer_args if by else ())]
    return CliRunner().invoke(fraud_app, argv)
