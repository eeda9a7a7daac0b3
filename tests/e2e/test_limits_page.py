"""The commands in docs/guides/change-limits.md run on real nodes and print what the page shows."""

import json
import re
import shlex
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from localnet.network import BOOKS, LocalNetwork, tallystick

PAGE = Path(__file__).resolve().parent.parent.parent / "docs/guides/change-limits.md"


def run(network: LocalNetwork, *words: str, code: int = 0) -> str:
    done = subprocess.run(
        tallystick(*words), capture_output=True, text=True, check=False, cwd=network.folder
    )
    assert done.returncode == code, done.stdout + done.stderr
    return done.stdout


def steps(page: str) -> Iterator[tuple[list[str], list[str]]]:
    """Yield each command of the page with its expected output lines. `…` marks omitted lines."""
    for block in re.findall(r"```console\n(.*?)```", page, re.DOTALL):
        for step in block.split("$ tallystick ")[1:]:
            command, *shown = step.strip().split("\n")
            yield shlex.split(command), [line for line in shown if line != "…"]


@pytest.mark.timeout(600)  # about thirty processes in sequence
def test_the_page_does_what_it_says(network: LocalNetwork) -> None:
    page = PAGE.read_text("utf-8")
    governor, alder = ("--as", "central-bank"), ("--as", "bank-a")
    payer, payee = (
        json.loads(run(network, "account", "show", "--as", name, "--json"))["account"]
        for name in ("bank-a", "bank-b")
    )
    run(network, "issue", payer, "50000", "USD", *governor)
    for amount in ("8000", "10"):
        run(network, "pay", payee, amount, "USD", *alder)
    assert "does not support this transaction type" in _refused(network, "limits.toml", page)
    run(network, "network", "level", "raise", "2", *governor)
    network.start(BOOKS)
    network.wait_ready(BOOKS)
    for command, shown in steps(page):
        deadline = time.monotonic() + 60
        while True:  # the books service may lag slightly
            said = " ".join(run(network, *command).split())
            missing = [line for line in shown if " ".join(line.split()) not in said]
            if not missing or command[0] != "rules" or time.monotonic() > deadline:
                break
        assert not missing, said
    assert (network.folder / "chart.png").read_bytes().startswith(b"\x89PNG")
    assert "CAP_PER_PAYMENT" in run(network, "pay", payee, "7500.01", "USD", *alder, code=1)
    balance = json.loads(run(network, "account", "show", *alder, "--json"))
    assert balance["headroom"]["USD"] == "7500.00"
    assert re.search(r"7,500.00 USD +since block \d+ +central-bank", run(network, "record", "show", "rules", *governor))  # fmt: skip


def _refused(network: LocalNetwork, name: str, page: str) -> str:
    """Write the page's example file and return the error from a network below protocol level 2."""
    (found,) = re.findall(rf"```toml {name}\n(.*?)```", page, re.DOTALL)
    (network.folder / name).write_text(found)
    command = tallystick("change", name, "--as", "central-bank", "--yes")
    done = subprocess.run(command, capture_output=True, text=True, check=False, cwd=network.folder)
    return done.stderr
