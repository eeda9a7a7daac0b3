"""A payer's gateway that sends its messages to a running gateway of the payee's bank."""

import asyncio
import shutil
from contextlib import asynccontextmanager
from email import message_from_bytes
from pathlib import Path

import aiohttp
import pytest

from localnet.gateway import LocalGateway
from localnet.waiting import TIMEOUT_S
from tallystick.network.transport.https_client import pinned_tls_context
from tallystick.services.compliance.screening.lists import ListVersion, activate_list
from tallystick.services.personal_data.payee_entry import build_payee
from tests.e2e.gateway.gateway_network import run_gateway_network
from tests.e2e.gateway.stepped_gateway import run_gateway

CUSTOMER_IBAN = "DE02120300000000202051"
"""Bank-a's payee directory lists a ledger account of its own customer for it."""


@pytest.fixture(scope="module")
def payer(tmp_path_factory):
    """Yield bank-a's gateway, which is not running."""
    with run_gateway_network(tmp_path_factory.mktemp("gateway-pair") / "network") as net:
        net.fund(net.settlement("bank-a"), "100000.00", "EUR")
        gateway, customer = (
            net.gateways["bank-a"],
            net.open_account("bank-a", net.signer("bank-a"), 2),
        )
        asyncio.run(net.index(gateway.folder))
        asyncio.run(gateway.add_payees([build_payee("Boulangerie", customer, iban=CUSTOMER_IBAN)]))
        yield gateway


@asynccontextmanager
async def serve_payer(payer: LocalGateway, folder: Path, works: bool = True, **settings):
    """Run the server and the worker of a bank that screens. Yield it and a function that posts."""
    shutil.copytree(payer.folder, folder, dirs_exist_ok=True)
    connector = aiohttp.TCPConnector(ssl=pinned_tls_context(payer.certificate), limit=0)
    headers = {"Authorization": f"Bearer {payer.hub_token}"}
    async with (
        run_gateway(folder, answer_s=round(TIMEOUT_S), **settings) as hub,
        aiohttp.ClientSession(connector=connector, headers=headers) as session,
    ):
        version = ListVersion(payer.network.bank_ids[payer.bank], "list", 1, b"", 0, 0, "", 0, 0)
        await hub.database.write(activate_list, version, b"")
        port = await hub.gateway.server.start("127.0.0.1", 0)

        async def post(*texts, accept="*/*"):
            body = f"<All>{''.join(texts)}</All>"
            async with session.post(
                f"https://127.0.0.1:{port}/v1/iso20022", data=body, headers={"Accept": accept}
            ) as response:
                if response.content_type == accept:
                    head = f"Content-Type: {response.headers['Content-Type']}\r\n\r\n"
                    parts = message_from_bytes(head.encode() + await response.read()).get_payload()
                    return [part.get_payload(decode=True) for part in parts]
                return f"{response.status} {response.headers.get('Retry-After')} {await response.text()}"

        task = asyncio.create_task(hub.gateway.worker.run() if works else asyncio.sleep(0))
        try:
            yield hub, post
        finally:
            task.cancel()
            await asyncio.wait([task])
            await hub.gateway.server.stop()
