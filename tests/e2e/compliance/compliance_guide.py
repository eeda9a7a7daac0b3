"""Runs the commands of the compliance set-up guide in a bank's folder."""

import re
import shlex
import shutil
from pathlib import Path

from typer.testing import CliRunner

from localnet.waiting import wait_until
from tallystick import LocalSigner
from tallystick import __main__ as main
from tallystick.testing import RunningNetwork

DOCS = Path(__file__).resolve().parents[3] / "docs"
COMPATIBILITY = (DOCS / "reference/compatibility.md").read_text()
SETUP = COMPATIBILITY.partition("### Set up compliance without bank.toml")[2].partition("\n##")[0]
GUIDE = (DOCS / "guides/set-up-compliance.md").read_text() + SETUP
OFFICER = f"--officer anna={LocalSigner(bytes(range(32))).key.hex()}"


def enter_bank_folder(net: RunningNetwork, bank: str, folder: Path, monkeypatch) -> None:
    """Work in a directory that has the public files, one bank's secrets and the guide's files."""
    for path in (
        *net.folder.glob("*.json"),
        *net.folder.glob(f"wallets/{bank}.*"),
        net.folder / "tokens" / f"{bank}.jwt",
    ):
        target = folder / path.relative_to(net.folder)
        target.parent.mkdir(exist_ok=True)
        shutil.copy(path, target)
    (folder / "books").symlink_to(net.folder / "books")
    for name, content in re.findall(r"```csv (\S+)\n(.*?)```", GUIDE, re.DOTALL):
        (folder / name).write_text(content)
    monkeypatch.chdir(folder)


def run(command: str) -> tuple[int, str]:
    result = CliRunner().invoke(main.app, shlex.split(command), catch_exceptions=False)
    return result.exit_code, result.output


def run_until(command: str, lines: list[str]) -> str:
    """Repeat a read-only command until it prints these lines, because the services may lag."""

    def check_output() -> str:
        output = run(command)[1]
        assert all(line in output for line in lines), output
        return output

    return wait_until(check_output, command, ignoring=AssertionError, interval_s=0.5)
