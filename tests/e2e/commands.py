"""Runs `tallystick` commands and checks their exit codes."""

import json
import re
import shlex
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

from typer.testing import CliRunner, Result

from localnet.network import LocalNetwork, tallystick_command
from tallystick.__main__ import app


def run_wallet_command(*args: object, code: int = 0) -> str:
    result = CliRunner().invoke(app, [str(arg) for arg in args], catch_exceptions=False)
    assert result.exit_code == code, result.output
    return result.output


def run_cli_process(network: LocalNetwork, *args: str, code: int = 0) -> str:
    result = subprocess.run(
        tallystick_command(*args), capture_output=True, text=True, check=False, cwd=network.folder
    )
    assert result.returncode == code, result.stdout + result.stderr
    return result.stdout


def iter_documented_commands(page: str) -> Iterator[tuple[list[str], list[str]]]:
    """Yield each command of the page with its expected output lines. `…` marks omitted lines."""
    for block in re.findall(r"```console\n(.*?)```", page, re.DOTALL):
        for step in block.split("$ tallystick ")[1:]:
            command, *expected_lines = step.strip().split("\n")
            yield shlex.split(command), [line for line in expected_lines if line != "…"]


def add_staff_profile(
    folder: Path, login: str, account: str, keystore: str, password_file: str
) -> None:
    """Write the files that `--as LOGIN` reads for bank-a's staff, as the sandbox does."""
    (folder / "profiles").mkdir(exist_ok=True)
    (folder / "profiles" / f"{login}.json").write_text(json.dumps({"account": account}))
    shutil.copy(folder / "tokens/bank-a.jwt", folder / "tokens" / f"{login}.jwt")
    shutil.copy(folder / keystore, folder / "wallets" / f"{login}.keystore.json")
    shutil.copy(folder / password_file, folder / "wallets" / f"{login}.password")


def copy_login(folder: Path, source: str, login: str) -> None:
    """Let `--as LOGIN` act with the key and the token of `--as SOURCE`."""
    for path in "wallets/{}.keystore.json", "wallets/{}.password", "tokens/{}.jwt":
        shutil.copy(folder / path.format(source), folder / path.format(login))


def run_documented_command(line: str, code: int = 0) -> str:
    """Run one command from the page."""
    program, *args = [token.strip('"') for token in re.findall(r'"[^"]*"|\S+', line)]
    assert program == "tallystick"
    result = CliRunner().invoke(app, args)
    assert result.exit_code == code, (line, result.output, result.exception)
    return result.output


def run_command_line(command: str, exit_codes: tuple[int, ...] = (0,)) -> Result:
    result = CliRunner().invoke(app, command.split())
    assert result.exit_code in exit_codes, (result.output, result.exception)
    return result


def run_verify_command(
    network: LocalNetwork, document: bytes, path: Path
) -> subprocess.CompletedProcess[str]:
    path.write_bytes(document)
    command = tallystick_command(
        "receipt", "verify", str(path), "--genesis", str(network.folder / "genesis.json")
    )
    return subprocess.run(command, capture_output=True, text=True, check=False)
