"""The commands in the books API reference work as written."""

import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tallystick.testing import running_network
from tallystick.wallet.transport.network_file import NetworkFile

PAGE = Path(__file__).resolve().parents[2] / "docs/reference/books-api.md"


@pytest.mark.skipif(shutil.which("curl") is None, reason="curl is not installed")
def test_example_requests_succeed(tmp_path: Path) -> None:
    commands = re.findall(r"^```sh\n(.*?)^```$", PAGE.read_text("utf-8"), re.DOTALL | re.MULTILINE)
    assert len(commands) == 2
    with running_network(tmp_path / "network", members=1) as network:
        network.start_books()
        network.fund(network.account("bank-a"), "125.50")
        with network.blocking_wallet("bank-a") as wallet:
            wallet.pay(network.account("bank-b"), "500.00", "USD")
            assert len(wallet.history()) == 2  # waits until both payments are indexed
        url = NetworkFile.load(network.folder).books[0].url
        script = (
            "\n".join(commands)
            .replace("https://127.0.0.1:7610", url)
            .replace("curl ", "curl --fail ")
        )
        script = script.replace("tallystick ", f"{sys.executable} -m tallystick ")
        result = subprocess.run(
            ["bash", "-euc", script + "as app $books/v1/accounts/$account/balances"],
            cwd=network.folder,
            capture_output=True,
            text=True,
            check=False,
        )
    assert result.returncode == 0, result.stderr
    assert '"moved_minor":"12550"' in result.stdout
    assert '"reason":"INSUFFICIENT_FUNDS"' in result.stdout
    assert "payment_amount" in result.stdout
