"""An ISO 20022 gateway connected to real nodes, which a test drives step by step."""

import asyncio
import re
import sqlite3
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from dataclasses import replace
from pathlib import Path
from unittest.mock import patch

from typer.testing import CliRunner

from localnet.gateway import LocalGateway
from localnet.network import LocalNetwork
from localnet.waiting import TIMEOUT_S
from tallystick.cli.bootstrap.commands import network_app
from tallystick.common.clock import unix_ms
from tallystick.network.iso20022.messages import read
from tallystick.network.iso20022.values import StatusReport
from tallystick.network.proofs.uetr_ids import derive_payment_id
from tallystick.network.wire.ids import AccountId
from tallystick.services.books.sync.block_follower import follow
from tallystick.services.iso.commands import open_gateway_admin
from tallystick.services.iso.config import load_config
from tallystick.services.iso.instance import RunningGateway
from tallystick.services.iso.interbank.envelope import MessageAcknowledgement
from tallystick.services.iso.messages.payment_status import BLOCKED
from tallystick.services.iso.payment.duplicate_check import DuplicateCheck
from tallystick.services.iso.screening import block_coverage
from tallystick.services.iso.service import open_gateway
from tallystick.services.iso.store import message_store
from tallystick.services.iso.store.interbank_store import Key, Row, Side, State
from tallystick.services.runtime.books_config import load_config as load_books_config
from tallystick.testing import RunningNetwork
from tests.e2e.gateway.gateway_network import GatewayNetwork
from tests.unit.network.iso20022.message_rules import list_broken_rules
from tests.unit.network.iso20022.samples import UETR, agent_xml, sample_document

PAYEE_IBAN = "FR1420041010050500013M02606"
"""The creditor account of the sample messages."""


def build_message(uetr: str, name: str = "pacs.008.001.08", amount: str = "1.00") -> str:
    return sample_document(name).replace(UETR, uetr).replace("1250.75", amount)


def build_evidence(bank: int, payment, root: bytes) -> Row:
    """Return what a fake sender reports for a message that the other bank has accepted."""
    key, acknowledgement = (
        Key(Side.SENT, bank, payment.payment),
        MessageAcknowledgement(1, root, root * 2),
    )
    return Row(key, root, payment.people, b"", acknowledgement, None, State.ENDED)


class GatewayDriver:
    """A running gateway that the test drives step by step."""

    def __init__(self, gateway: RunningGateway, folder: Path) -> None:
        self.gateway, self.out_folder = gateway, folder / "messages" / "out"
        self.config = folder / "iso.toml"
        self.database = gateway.worker._parts.database

    async def take(self, *texts: str) -> None:
        result = await self.gateway.inbox._intake.ingest_file(
            ["<All>{}</All>".format("".join(texts)).encode()]
        )
        assert result.rejection is None

    async def process_messages(self) -> list[str]:
        """Process each open message once, then consume the new responses and return their statuses
        and reasons. Blocked funds have the code under which the gateway stores them.
        """
        rows = await self.database.read(message_store.read_due_messages, unix_ms() + 3_600_000, 500)
        await self.gateway.worker._dispatch_messages(rows)
        await self.gateway.worker.report_pending(rows)
        self.responses = [file.read_text() for file in self.out_folder.glob("*.xml")]
        for file in self.out_folder.glob("*.xml"):
            file.unlink()
        codes = r"<(?:TxSts|Conf|Rsn><Cd|Rsn><Prtry|RjctgPtyRsn(?=>AM05|>AG03))>(\w+)<"
        assert [name for text in self.responses for name in list_broken_rules(text)] == []
        statuses = (" ".join(re.findall(codes, response)) for response in self.responses)
        return sorted(status.replace("PDNG BLOCKED", BLOCKED) for status in statuses)

    async def resolve(self, uetr: str, is_paid: bool) -> list[str]:
        """Resolve a message as an operator, and return the statuses that follow."""
        async with open_gateway_admin(load_config(self.config)) as admin:
            await admin.resolve_message(uetr, is_paid)
        return await self.process_messages()

    async def answers(self, *texts: str) -> list[str]:
        await self.take(*texts)
        return await self.process_messages()


@asynccontextmanager
async def run_gateway(gateway_dir: Path, **settings: object) -> AsyncIterator[GatewayDriver]:
    source = gateway_dir / "iso.toml"
    async with open_gateway(replace(load_config(source), **settings), source) as gateway:
        yield GatewayDriver(gateway, gateway_dir)


@asynccontextmanager
async def follow_ledger(hub: GatewayDriver) -> AsyncIterator[None]:
    """Run the bank's books service, for which the gateway waits as long as it takes."""
    config, stop = load_books_config(load_config(hub.config).books), asyncio.Event()
    follower = asyncio.create_task(follow(config, hub.database, stop))
    try:
        with patch.object(block_coverage, "WAIT_S", TIMEOUT_S):
            yield
    finally:
        stop.set()
        await follower


def replace_lookups(monkeypatch, lookups):
    async def look_up(self, ids, account):
        return await original(self, ids, account) | {
            id_: lookups[id_] for id_ in lookups.keys() & ids
        }

    original = DuplicateCheck._look_up_ids
    monkeypatch.setattr(DuplicateCheck, "_look_up_ids", look_up)


def execute_sql(folder: Path, statement: str) -> None:
    with closing(sqlite3.connect(folder / "books.sqlite")) as connection, connection:
        connection.execute(statement)


async def fetch_payee_balance(net: RunningNetwork) -> int:
    """Return the euro cents in bank-b's settlement account."""
    async with net.wallet(
        "bank-b", LocalGateway(LocalNetwork(net.folder), "bank-b").account
    ) as bank:
        return (await bank.balance(confirmed=True)).minor.get("EUR", 0)


async def pay_directly(net: GatewayNetwork, uetr: str, to: AccountId | None = None) -> None:
    """Make the payment directly, so that nothing shows for which message it was made."""
    async with net.gateway_wallet("bank-a") as bank:
        id_ = derive_payment_id("pacs.008", uetr)
        assert await bank.pay(to or net.settlement("bank-b"), "1.00", "EUR", id=id_)


def write_token_file(net: RunningNetwork, folder: Path, *options: str) -> Path:
    args = ["token", str(net.folder), "--subject", "hub", "--participant", "bank-a", *options]
    result = CliRunner().invoke(network_app, args)
    assert result.exit_code == 0, result.output
    (folder / "token").write_text(result.stdout.strip())
    return folder / "token"


def read_statuses(hub: LocalGateway) -> dict[str, list[str]]:
    """Map each UETR to the statuses reported for it in all response files."""
    statuses_by_uetr: dict[str, list[str]] = {}
    for file in hub.answers():
        (message,) = read([file.read_bytes()])
        if isinstance(message.content, StatusReport):
            (payment_status,) = message.content.payments
            statuses_by_uetr.setdefault(payment_status.original.ids.uetr or "", []).append(
                payment_status.status or ""
            )
    return statuses_by_uetr


def build_customer_file(message_id: str, *amounts: str) -> str:
    """Return a pain.001 with one order without a UETR for each amount."""
    file = build_message("", "pain.001.001.09").replace("M-1", message_id)
    template, *_ = orders = re.findall("<CdtTrfTxInf>.*?</CdtTrfTxInf>", file, re.DOTALL)
    template = template.replace("<Cdtr>", agent_xml("CdtrAgt", "BANKFRPP") + "<Cdtr>")
    new_orders = "".join(
        re.sub(r'(Ccy="EUR">)[0-9.]+', rf"\g<1>{amount}", template) for amount in amounts
    )
    file = re.sub("<CtrlSum>.*?</CtrlSum>", "", file.replace("".join(orders), new_orders))
    return re.sub("<NbOfTxs>[0-9]+<", f"<NbOfTxs>{len(amounts)}<", file)
