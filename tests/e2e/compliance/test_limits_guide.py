"""The commands that change the network's limits in docs/guides/aml-controls.md run on real nodes
and print what the page shows.
"""

import json
import re
from pathlib import Path

from localnet.network import BOOKS, LocalNetwork
from tests.e2e.commands import iter_documented_commands, run_cli_process

PAGE = Path(__file__).resolve().parents[3] / "docs/guides/aml-controls.md"


def test_documented_commands_print_documented_output(network: LocalNetwork) -> None:
    page = PAGE.read_text("utf-8").split("## Change the network's limits")[1]
    governor, bank_a = ("--as", "central-bank"), ("--as", "bank-a")
    payer, payee = (
        json.loads(run_cli_process(network, "account", "show", "--as", name, "--json"))["account"]
        for name in ("bank-a", "bank-b")
    )
    run_cli_process(network, "issue", payer, "50000", "USD", "--id", "funds", *governor)
    for amount in ("8000", "10"):
        run_cli_process(network, "pay", payee, amount, "USD", *bank_a)
    (limits,) = re.findall(r"```toml limits.toml\n(.*?)```", page, re.DOTALL)
    (network.folder / "limits.toml").write_text(limits)
    network.start(BOOKS)
    network.wait_for_books()
    for command, expected_lines in iter_documented_commands(page):
        output = " ".join(run_cli_process(network, *command).split())
        missing = [line for line in expected_lines if " ".join(line.split()) not in output]
        assert not missing, output
    assert (network.folder / "chart.png").read_bytes().startswith(b"\x89PNG")
    assert "CAP_PER_PAYMENT" in run_cli_process(
        network, "pay", payee, "7500.01", "USD", *bank_a, code=1
    )
    balance = json.loads(run_cli_process(network, "account", "show", *bank_a, "--json"))
    assert balance["headroom"]["USD"] == "7500.00"
    assert re.search(
        r"7,500.00 USD +since block \d+ +central-bank",
        run_cli_process(network, "record", "show", "rules", *governor),
    )
