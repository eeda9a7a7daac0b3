"""A client that is derived from an OpenAPI document works against the sandbox."""

import asyncio
import json
from contextlib import ExitStack
from io import BytesIO
from pathlib import Path
from zipfile import ZipFile

import pytest

from localnet.waiting import TIMEOUT_S, wait_until
from tallystick.deploy.bank.layout import BankFolder
from tallystick.deploy.founding.party_folder import PartyFolder
from tallystick.deploy.sandbox.founding import API_OFFSET, HOST
from tallystick.deploy.sandbox.layout import CENTRAL_BANK
from tallystick.hub import HubMessage, build_payment
from tallystick.hub.samples import CREDITOR, DEBTOR
from tallystick.wallet.client import Wallet
from tests.sandbox.openapi_clients import connect_java_client, connect_validating_client

REFERENCE = Path(__file__).resolve().parents[2] / "docs/reference"
LARGE_AMOUNT, LARGE_MINOR = "29999987.50", 2_999_998_750
"""More than a signed 32-bit integer holds."""


@pytest.fixture(
    params=[
        pytest.param(connect_validating_client, id="schema"),
        pytest.param(connect_java_client, id="java", marks=pytest.mark.long),
    ]
)
def connect(request, tmp_path):
    def connect(server, url, folder, default_login):
        def call(operation_id, login=default_login, **parameters):
            token = BankFolder(folder).token(login).read_text().strip()
            return client(operation_id, token, **parameters)

        certificate = folder / ("node/tls.crt" if server == "node" else "books/keys/tls.crt")
        document = REFERENCE / f"{server}-openapi.json"
        client = stack.enter_context(request.param(document, url, certificate, tmp_path))
        return call

    with ExitStack() as stack:
        yield connect


@pytest.fixture(scope="module")
def receipt(sandbox):
    """The receipt of a large amount that the central bank has issued to itself."""
    party = PartyFolder.load(sandbox.folder / CENTRAL_BANK)

    async def issue():
        (key,) = party.open_root_keys()
        async with Wallet(party.path, key, token=party.read_token(CENTRAL_BANK)) as wallet:
            return await wallet.issue(wallet.account, LARGE_AMOUNT, "USD", timeout_s=TIMEOUT_S)

    return asyncio.run(issue()).receipt


def test_node_client_reads_large_numbers_and_receipts(connect, sandbox, receipt):
    url = f"https://{HOST}:{sandbox.get_first_port(CENTRAL_BANK) + API_OFFSET}"
    call = connect("node", url, sandbox.folder / CENTRAL_BANK, "books")
    network = json.loads((sandbox.own.folder / "network.json").read_text())
    assert call("status")["chain"] == network["chain"]
    account, id_ = receipt.outcome.account.hex(), receipt.outcome.id.hex()
    balances = call("account", account=account)["balances"]
    assert max(balance["amount_minor"] for balance in balances) >= LARGE_MINOR
    assert call("receipt", account=account, id=id_)["outcome"]["moved_minor"] == [str(LARGE_MINOR)]
    assert call("transaction", account=account, id=id_)["status"] == "settled"
    assert call("links", **{"from": "1"})["first"] == 1
    call("used_ids", account=account, body={"ids": [id_]})
    call("limits", account=sandbox.own.locate_wallet_file("alice", "account").read_text())
    call("block", height=str(receipt.outcome.height))
    call("blocks", **{"from": str(receipt.outcome.height)})
    for operation_id in "validators", "why_stalled", "epochs", "genesis", "healthz", "metrics":
        call(operation_id)
    resubmission = {"transactions": [receipt.transaction.hex()]}
    (result,) = call("submit", CENTRAL_BANK, body=resubmission)["results"]
    assert result["receipt"]["outcome"]["status"] == "SETTLED"
    assert "batches" in call("submit", CENTRAL_BANK, body=resubmission, batches="once")


def test_books_client_reads_pages_and_downloads(connect, sandbox):
    call = connect("books", sandbox.own.books_url, sandbox.own.folder, "olga-berg")
    page = call("payments", limit="30")
    (payment,) = call("payments", limit="1", before=page["next"])["payments"]
    assert payment not in page["payments"]
    call("payment_at", place=payment["place"])
    for payment in page["payments"][:5]:
        outcome = call("receipt_at", "books", place=payment["place"])["outcome"]
        assert f"{outcome['height']}-{outcome['index']}" == payment["place"]
    account = sandbox.own.locate_wallet_file("alice", "account").read_text()
    for operation_id in "balances", "history", "statement", "customer":
        call(operation_id, account=account)
    for operation_id in "queue", "liquidity", "calendar":
        call(operation_id, asset="EUR")
    for operation_id in "status", "accounts", "changes", "limits", "notices", "waiting", "pending":
        call(operation_id)
    call("list_approvals", "anna-meier")

    number = str(wait_until(lambda: call("list_cases")["cases"], "no case")[-1]["number"])
    assert call("get_case", number=number)["alerts"]
    workbook = call("export_case_table", table="alerts", format="xlsx")
    for archive in call("export_case", number=number), workbook:
        assert ZipFile(BytesIO(archive)).testzip() is None


def test_gateway_client_pays_and_acknowledges(connect, sandbox):
    call = connect("gateway", sandbox.own.gateway_url, sandbox.own.folder, "hub")
    payment = build_payment(DEBTOR, CREDITOR, "3.00")

    def find_settlement():
        entries = call("iso_outbox", wait="1")["messages"]
        ids = [entry["id"] for entry in entries]
        assert call("iso_outbox_ack", body={"ids": ids})["acknowledged"] == len(ids)
        messages = (HubMessage(entry["document"]) for entry in entries)
        return (payment.uetr, "ACSC") in [(message.uetr, message.status) for message in messages]

    listed_bics = [bank["bic"] for bank in call("iso_directory")["banks"]]
    assert listed_bics == [sandbox.own.bic, sandbox.other.bic]
    assert HubMessage(call("iso_take", body=payment.xml).decode()).uetr == payment.uetr
    wait_until(find_settlement, "the outbox has no ACSC")
    assert HubMessage(call("iso_answers", uetr=payment.uetr).decode()).status == "ACSC"
