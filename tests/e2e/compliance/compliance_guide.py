"""Runs the commands of the compliance set-up guide in a bank's folder."""

import re
import shlex
import shutil
import time
from pathlib import Path

from typer.testing import CliRunner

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
    deadline_s = time.monotonic() + 90
    while any(line not in (output := run(command)[1]) for line in lines):
        assert time.monotonic() < deadline_s, output
        time.sleep(0.5)
    return output
