"""The README, the quickstart and the other pages that start from the sandbox work as written."""

import json
import re
import shlex
import shutil
from pathlib import Path
from string import Template

import pytest

from localnet.waiting import wait_until
from tallystick.deploy.sandbox.layout import BASE_PORT
from tests.sandbox.sandbox_process import run_cli, run_shell

DOCS = Path(__file__).parents[2] / "docs"
needs_curl = pytest.mark.skipif(shutil.which("curl") is None, reason="curl is not installed")


def read_blocks(page, language):
    return re.findall(rf"(?ms)^```{language}\n(.*?)^```$", (DOCS / page).read_text("utf-8"))


def assert_matches(expected, output):
    assert re.match(".*".join(map(re.escape, expected.split("…"))), output, re.DOTALL), output


def run_requests(sandbox, *blocks):
    def move_port(match):
        return str(int(match[0]) - BASE_PORT + sandbox.base_port)

    script = re.sub(r"(?<=127.0.0.1:)78\d\d", move_port, "\n".join(blocks))
    return run_shell(script.replace("curl ", "curl --fail "), sandbox.own.folder)


def pay_bob(sandbox, amount, *options, exit_code=0):
    bob = sandbox.other.locate_wallet_file("bob", "account").read_text()
    payer = "--as=alice", f"--network={sandbox.own.folder}"
    run_cli("pay", bob, amount, "EUR", *payer, *options, exit_code=exit_code)


def test_readme_has_the_quickstarts_program_and_output():
    assert read_blocks("../README.md", "python") == read_blocks("quickstart.md", "python")
    (step,) = read_blocks("../README.md", "console")
    assert step in read_blocks("quickstart.md", "console")


def test_quickstart_prints_documented_output(sandbox, sandbox_process):
    home = sandbox.folder.parent
    (home / "pay.py").write_text(*read_blocks("quickstart.md", "python"))
    blocks = read_blocks("quickstart.md", "console")
    (start, banner), *steps = (block[2:].rstrip().split("\n", 1) for block in blocks)
    assert start == "tallystick sandbox"
    assert_matches(banner, sandbox_process.output)
    for command, expected in steps:
        assert_matches(expected, run_shell(command, home))


def test_gateway_guide_sends_and_fetches_messages(sandbox):
    script = read_blocks("guides/iso20022-gateway.md", "sh")[0]
    # A busy machine can leave the payment pending, which has the exit code 3.
    script = re.sub("tallystick iso send.*", r"until \g<0>; do test $? = 3; done", script)
    output = run_shell(script, sandbox.folder.parent)
    assert "<TxSts>ACSC</TxSts>" in output
    assert list(sandbox.folder.with_name("mail").rglob("*.xml"))


def test_web3_guide_pays(sandbox):
    sandbox.folder.with_name("example.py").write_text(read_blocks("guides/web3.md", "python")[0])
    output = run_shell("python example.py 2>&1", sandbox.folder.parent)
    assert re.fullmatch(r".*'value': 1250.*\n", output), output


def test_liquidity_guide_queues_and_nets_payments(sandbox):
    banks = json.loads((sandbox.own.folder / "network.json").read_text())["participants"]
    accounts = {bank["name"].upper().replace("-", "_"): bank["root_account"] for bank in banks}
    script = "".join(read_blocks("guides/manage-liquidity.md", "sh")[:3])
    for line in Template(script).substitute(accounts).splitlines():
        args = shlex.split(line, comments=True)[1:]
        folder = sandbox.folder / args[args.index("--as") + 1]
        output = run_cli(*args, "--network", folder, exit_code=3 if "exits with 3" in line else 0)
    assert "settled from the queue" in output


def test_web_interface_guide_pays_a_bank_by_its_name(sandbox, tmp_path):
    """The approval file keeps the payment out of the sandbox that other tests share."""
    line = read_blocks("guides/web-interface.md", "sh")[0].splitlines()[0]
    file, network = tmp_path / "payment.json", f"--network={sandbox.own.folder}"
    run_cli(*shlex.split(line)[1:], network, "--approvals", file)
    bank_file = json.loads((sandbox.folder / "exchange/bank-b.bank.json").read_text())
    assert bank_file["settlement_account"] in run_cli("approval", "show", file, network)


def test_history_guide_reads_an_account(sandbox, monkeypatch):
    monkeypatch.chdir(sandbox.own.folder)
    line = read_blocks("guides/history-and-statements.md", "sh")[0].splitlines()[0]
    assert "5000.00" in run_cli(*shlex.split(line, comments=True)[1:]).replace(",", "")


@needs_curl
def test_books_api_requests_succeed(sandbox):
    pay_bob(sandbox, "6000.00", exit_code=1)
    requests, token = read_blocks("reference/books-api.md", "sh")
    rejection = '"reason":"INSUFFICIENT_FUNDS"'
    wait_until(lambda: rejection in run_requests(sandbox, requests), "not indexed")
    output = run_requests(sandbox, requests, token, "as app $books/v1/accounts/$account/balances")
    assert '"moved_minor":' in output
    assert "payment_amount" in output
    webhooks_setup = read_blocks("guides/webhooks.md", "sh")[0]
    run_requests(sandbox, webhooks_setup, "as bank-a $books/v1/webhooks")


@needs_curl
def test_node_api_requests_succeed(sandbox):
    pay_bob(sandbox, "1.00", "--id=kept", "--keep", sandbox.own.folder / "signed.txt")
    output = run_requests(sandbox, *read_blocks("reference/node-api.md", "sh"))
    for text in ('"role":"member"', "HTTP/1.1 200 OK", '"state":"final"'):
        assert text in output
