"""`iso trace` and the metrics of a gateway that pays on a real ledger."""

import asyncio
import json
import re
import uuid

import pytest
from typer.testing import CliRunner

from localnet.gateway import BICS
from localnet.waiting import TIMEOUT_S
from tallystick.__main__ import app
from tallystick.network.transport.https_client import HttpsClient, pinned_tls_context
from tests.e2e.gateway.gateway_network import run_gateway_network
from tests.e2e.gateway.stepped_gateway import build_message, run_gateway
from tests.unit.network.iso20022.samples import UETR, to_sepa

LIMIT = {"tier": 3, "one_payment": "100.00", "in_24_hours": "9000.00", "review_limit": "500.00"}
RECEIVED, REPORTED = "Message received from your payment hub", "Reported to your payment hub"
DELIVERED = "Message delivered to bank-b"


@pytest.fixture
def hub(tmp_path):
    with run_gateway_network(tmp_path / "network") as network:
        network.start_books()
        with network.blocking_wallet("central-bank") as governor:
            assert governor.apply_change({"limit": [{"asset": "EUR", **LIMIT}]})
        network.fund(network.settlement("bank-a"), "1000.00", "EUR")
        gateway = network.gateways["bank-a"]
        config = re.sub(
            r"(?m)^books = .*", f'books = "{network.books_config}"', gateway.config.read_text()
        )
        gateway.config.write_text(config)
        yield network, gateway


async def test_trace_and_metrics_cover_settled_refused_and_held_payments(hub):
    network, local = hub
    async with network.wallet("bank-a") as bank:
        accounts = network.settlement("bank-b"), network.account("bank-c")
        await bank.books.payees.add(
            [
                {"name": name, "account": account.hex(), "bic": BICS[name]}
                for name, account in zip(("bank-b", "bank-c"), accounts, strict=True)
            ]
        )
    refused, held = str(uuid.uuid4()), str(uuid.uuid4())
    messages = (
        to_sepa(build_message(UETR), "TX-4711"),
        build_message(refused).replace("BANKFRPP", "NEWBFRPP"),
        build_message(held, amount="200.00"),
    )

    async def run_trace(*arguments: str):
        command = ["iso", "trace", *arguments, "--config", str(local.config)]
        return await asyncio.to_thread(CliRunner().invoke, app, command)

    async def trace(text: str) -> list[str | None]:
        result = await run_trace(text, "--json")
        assert result.exit_code == 0, (result.output, result.exception)
        (payment,) = json.loads(result.stdout)["payments"]
        steps = payment["steps"]
        assert all(re.fullmatch(r"[-\d]{10}T[:.\d]{12}Z", step["time"]) for step in steps)
        return [*(step["title"] for step in steps), payment["waiting_for"]]

    async with run_gateway(local.folder) as driver:
        assert await driver.answers(*messages) == ["ACSC", "PDNG", "RJCT RC04"]
        assert await trace(" tx-4711 ") == [RECEIVED, DELIVERED, "Settled", REPORTED, None]
        assert await trace(held) == [RECEIVED, DELIVERED, "Reached the ledger", "a final status"]
        assert await trace(refused) == [RECEIVED, REPORTED, None]
        lines = (await run_trace(refused)).stdout.splitlines()
        assert lines[0] == f"outgoing pacs.008 {refused}, attempt 1"
        assert lines[2].endswith(f"Z  {REPORTED}. Status RJCT, reason RC04.")
        unknown = await run_trace(str(uuid.uuid4()), "--json")
        assert (unknown.exit_code, json.loads(unknown.stdout)["error"]["code"]) == (1, "NOT_FOUND")

        gateway = driver.gateway
        await gateway.backlog.update()
        port, context = (
            await gateway.server.start("127.0.0.1", 0),
            pinned_tls_context(local.certificate),
        )
        client = HttpsClient("127.0.0.1", port, context, TIMEOUT_S, network.token("prometheus"))
        try:
            for error, ready in ("", 1), ("the token is unplugged", 0):
                gateway.worker.signer_error = error
                metrics = (await asyncio.to_thread(client.request, "GET", "/metrics"))[1].decode()
                assert f"\ntallystick_iso_ready {ready}.0" in metrics
        finally:
            await gateway.server.stop()
    for sample in (
        'peer_backlog{bank="bank-b"} 1.0',
        'peer_backlog{bank="bank-c"} 0.0',
        'rejections_total{reason="RC04"} 1.0',
        "settlement_seconds_count 1.0",
    ):
        assert f"tallystick_iso_{sample}" in metrics
