"""Runs a release's servers, such as its sandbox, and writes payment files for them."""

import secrets
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from benches.comparison import Release
from localnet.errors import ScriptError
from localnet.releases import release_command


@contextmanager
def run_server(release: Release, *arguments: str) -> Iterator[subprocess.Popen[bytes]]:
    command = [*release_command(release.python), *arguments, "--json"]
    with (
        (release.folder / "servers.log").open("a") as log,
        subprocess.Popen(
            command, cwd=release.folder, stdout=subprocess.PIPE, stderr=log
        ) as process,
    ):
        try:
            yield process
        finally:
            process.terminate()


def wait_until_ready(process: subprocess.Popen[bytes]) -> None:
    """With `--json`, a server prints nothing until it is ready."""
    if process.stdout is None or not process.stdout.readline().startswith(b"{"):
        raise ScriptError(f"{process.args!r} did not start")


def write_payment_file(folder: Path, payee: str, row_count: int, asset: str) -> Path:
    file = folder / f"payments-{secrets.token_hex(4)}.csv"
    rows = (f"{number},{payee},0.01,{asset}\n" for number in range(row_count))
    file.write_text("id,creditor,amount,asset\n" + "".join(rows))
    return file
