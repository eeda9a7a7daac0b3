"""The data subject request guide runs as written: a customer's data is exported and then erased."""

import re
import subprocess
from collections.abc import Iterator
from hashlib import sha256
from pathlib import Path

import pytest
from typer.testing import CliRunner

from tallystick import receipt_from_bytes
from tallystick.__main__ import app
from tallystick.network.wire.transactions.codec import decode
from tallystick.testing import RunningNetwork, running_network
from tallystick.wallet.keys.signers import LocalSigner
from tests.unit.cli.whole_command import have_whole_command

PAGE = Path(__file__).parents[2] / "docs/guides/data-subject-requests.md"
FOUND = "Mustermann", "mustermann", "DE89370400440532013000"


@pytest.fixture(scope="module")
def net(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningNetwork]:
    with running_network(tmp_path_factory.mktemp("people") / "net") as running:
        running.start_books()
        yield running


@pytest.fixture(autouse=True)
def there(net: RunningNetwork, monkeypatch: pytest.MonkeyPatch) -> None:
    """Change to the network directory and load all CLI commands."""
    have_whole_command()
    monkeypatch.chdir(net.folder)


def run(line: str, code: int = 0) -> str:
    """Run one command from the page."""
    first, *words = [each.strip('"') for each in re.findall(r'"[^"]*"|\S+', line)]
    assert first == "tallystick"
    done = CliRunner().invoke(app, words)
    assert done.exit_code == code, (line, done.output, done.exception)
    return done.output


def holding(folder: Path) -> set[str]:
    """Return the files that contain the customer's personal data.

    A subprocess does the search, because closing a database file in this process would release
    SQLite's locks.
    """
    words = [word for each in FOUND for word in ("-e", each)]
    done = subprocess.run(
        ["grep", "-rlaF", *words, "."], cwd=folder, capture_output=True, text=True, check=False
    )
    assert done.returncode < 2, done.stderr
    return {Path(line).name for line in done.stdout.splitlines()}


def test_the_page_does_what_it_says(net: RunningNetwork) -> None:
    erika = net.open_account("bank-a", LocalSigner.generate()).hex()
    page = PAGE.read_text().replace("3fc2…", erika).replace("Max Muster", "Erika Mustermann")
    lines = re.findall(r"^tallystick .*", page, re.MULTILINE)
    add, show, export, erase, hold, free, certify = lines
    run(add)
    assert erika in run(show)
    run(export)
    assert "DE89370400440532013000" in (net.folder / "erika.json").read_text()
    (net.folder / "erika.json").unlink()  # handed to the customer

    assert "5 years" in run(f"{erase} --yes", 1)
    config = net.folder / "books" / "books.toml"
    config.write_text(config.read_text() + "\nkeep_years = 0\n")
    run(hold)
    assert "Amtsgericht" in run(f"{erase} --yes", 1)
    run(free)
    assert holding(net.folder) == set()
    assert "--request contains the person's name" in run(
        f"{erase} --yes --request 17/mustermann", 1
    )
    assert "payees" in run(f"{erase} --yes --json")
    assert "no person matches" in run(show, 1)
    assert holding(net.folder) == set()

    certificate = net.folder / "erased-2026-17.json"
    assert "settled" in run(certify)
    digest = sha256(certificate.read_bytes()).hexdigest()
    asked = f"tallystick receipt show {net.account('bank-a').hex()} {digest} --as bank-a --network . --out proof.json"
    run(asked)
    receipt = receipt_from_bytes((net.folder / "proof.json").read_bytes())
    assert decode(receipt.transaction).payload_root.hex() == digest
    assert "already" in run(certify)
