"""Tests an ISO 20022 gateway with real nodes: the commands of its guide, and operation from a
restored store.
"""

import asyncio
import re
import shlex
import shutil
import subprocess
import uuid
from collections.abc import Iterator
from pathlib import Path

import pytest
from msgspec import msgpack
from typer.testing import CliRunner

from localnet.gateway import LocalGateway, set_up_gateways
from localnet.network import LocalNetwork, tallystick_command
from localnet.waiting import wait_until
from tallystick.__main__ import app
from tallystick.common.clock import unix_ms
from tallystick.common.errors import OperationalError
from tallystick.network.proofs.block_range import BlockRange, BlockRangeResponse
from tallystick.network.proofs.uetr_ids import derive_payment_id
from tallystick.network.wire.transactions import Transfer
from tallystick.services.iso.config import load_config
from tallystick.services.iso.payment import duplicate_check
from tallystick.services.iso.store import message_store
from tallystick.testing import RunningNetwork, free_base_port
from tallystick.wallet.client import Wallet
from tallystick.wallet.core import tx_builder
from tallystick.wallet.errors import Unreachable
from tallystick.wallet.submission.used_ids import NoOutcome, UsedIds, Word
from tests.e2e.gateway.gateway_network import GatewayNetwork, run_gateway_network
from tests.e2e.gateway.stepped_gateway import (
    build_message,
    execute_sql,
    fetch_payee_balance,
    pay_directly,
    run_gateway,
)
from tests.networks import run_network

DOCS = Path(__file__).parents[3] / "docs"
GUIDE = (DOCS / "guides/iso20022-gateway.md").read_text()
PAGE = GUIDE.partition("## Run a gateway without bank.toml")[2].partition("\n## ")[0]
REFERENCE = (DOCS / "reference/iso20022.md").read_text()


@pytest.fixture(scope="module")
def net(tmp_path_factory: pytest.TempPathFactory) -> Iterator[GatewayNetwork]:
    with run_gateway_network(tmp_path_factory.mktemp("hub") / "network") as running:
        running.fund(running.settlement("bank-a"), "100000.00", "EUR")
        yield running


@pytest.fixture
def gateway_dir(net: GatewayNetwork, tmp_path: Path) -> Path:
    return net.copy_gateway(tmp_path / "gateway")


@pytest.fixture
def uetr() -> str:
    return str(uuid.uuid4())


def fetch_ledger(net: GatewayNetwork, last_height: int) -> bytes:
    """Return every block up to at least `last_height`, with its transactions and findings."""
    ledger, height = b"", 0
    while height < last_height:
        path = f"/v1/blocks?from={height + 1}&wait_ms=20000"
        status, body = LocalNetwork(net.folder).get("bank-a", path)
        assert status == 200, body
        response = msgpack.decode(body, type=BlockRangeResponse)
        height += len(msgpack.decode(response.run, type=BlockRange).blocks)
        ledger += body
    return ledger


async def test_customer_names_and_ibans_do_not_reach_the_ledger(net, gateway_dir, uetr):
    """A settled payment and a rejected one also leave markers, so the test reads every block."""
    message, rejected_uetr = build_message(uetr), str(uuid.uuid4())
    unroutable = build_message(rejected_uetr).replace("BANKFRPP", "NEWBFRPP")
    details = re.findall("<(?:Nm|IBAN)>([^<&]+)", message)
    assert len(details) >= 4
    async with run_gateway(gateway_dir) as gateway, net.gateway_wallet("bank-a") as bank:
        assert await gateway.answers(message, unroutable) == ["ACSC", "RJCT RC04"]
        height = (await bank.balance(confirmed=True)).height
    ledger = await asyncio.to_thread(fetch_ledger, net, height)
    assert derive_payment_id("pacs.008", uetr) in ledger
    assert derive_payment_id("pacs.008", rejected_uetr) in ledger
    assert [detail for detail in details if detail.encode().lower() in ledger.lower()] == []


async def test_restored_store_repeats_response_without_paying_twice(
    net, gateway_dir, tmp_path, uetr
):
    backup = Path(shutil.copytree(gateway_dir, tmp_path / "backup"))
    balance_before = await fetch_payee_balance(net)
    async with run_gateway(gateway_dir) as gateway:
        assert await gateway.answers(build_message(uetr)) == ["ACSC"]
    async with run_gateway(backup) as restored:
        assert await restored.answers(build_message(uetr)) == ["ACSC"]
    (first,), (second,) = gateway.responses, restored.responses
    assert re.sub("<CreDtTm>.*?<", "", first) == re.sub("<CreDtTm>.*?<", "", second)
    assert await fetch_payee_balance(net) == balance_before + 100


async def test_paid_payment_is_not_rejected_after_store_loss(net, gateway_dir):
    lost, elsewhere, other, recalled = (str(uuid.uuid4()) for _ in range(4))
    for paid_uetr in (lost, other, recalled):
        await pay_directly(net, paid_uetr)
    await pay_directly(net, elsewhere, to=net.account("bank-c"))
    balance_before = await fetch_payee_balance(net)
    async with run_gateway(gateway_dir) as gateway:
        assert await gateway.answers(build_message(other, amount="2.00")) == ["AM05"]
        recall = build_message(recalled, "camt.056.001.08")
        assert await gateway.answers(build_message(recalled), recall) == ["PDCR", "PDNG"]
        assert await gateway.resolve(recalled, is_paid=True) == ["ACSC"]
        unknown_bank = build_message(lost).replace("BANKFRPP", "NEWBFRPP")
        assert "RJCT" not in str(await gateway.answers(unknown_bank, build_message(elsewhere)))
        assert sum("PDNG" in response for response in gateway.responses) == 2
    assert await fetch_payee_balance(net) == balance_before


async def test_expired_signed_payment_reports_later_settlement(net, gateway_dir, uetr):
    async with run_gateway(gateway_dir) as gateway, net.gateway_wallet("bank-a") as bank:
        await gateway.take(build_message(uetr))
        (row,) = await gateway.database.read(message_store.read_due_messages, unix_ms(), 500)
        envelope = tx_builder.build_envelope(
            bank.terms, bank.account, row.key, unix_ms() - 120_000, 1_000
        )
        overdue = bank.sign(
            Transfer(*envelope, creditor=net.settlement("bank-b"), asset="EUR", amount_minor=100)
        )
        await gateway.database.write_durably(message_store.store_signed, {row.number: overdue.raw})
    execute_sql(gateway_dir, "UPDATE iso_messages SET came_ms = came_ms - 86400000")
    await pay_directly(net, uetr)
    async with run_gateway(gateway_dir) as gateway:
        assert await gateway.process_messages() == ["PDNG"]
        assert await gateway.resolve(uetr, is_paid=True) == ["ACSC"]


async def test_gateway_waits_while_payment_history_is_unavailable(gateway_dir, monkeypatch):
    looked_up_ids = []

    async def raise_unreachable(_, account, id_, seconds):
        looked_up_ids.append(id_)
        raise Unreachable("no node answers")

    async def report_all_used(_, account, ids, seconds):
        return set(ids), True

    async def report_pruned(*_):
        return NoOutcome(Word.LEDGER)

    texts = [
        build_message(str(uuid.uuid4())) for _ in range(2 * duplicate_check.CONCURRENT_LOOKUPS_MAX)
    ]
    async with run_gateway(gateway_dir) as gateway:
        # The first lookup also reads the gateway's former accounts.
        assert await gateway.answers(build_message(str(uuid.uuid4()))) == ["ACSC"]
        monkeypatch.setattr(UsedIds, "find_candidates", report_all_used)
        monkeypatch.setattr(UsedIds, "outcome_ever", raise_unreachable)
        texts[0] = texts[0].replace("BANKFRPP", "NEWBFRPP")
        assert await gateway.answers(*texts) == ["PDNG"] * len(texts)
        assert len(looked_up_ids) == duplicate_check.CONCURRENT_LOOKUPS_MAX, (
            "one silence counts for all"
        )
        monkeypatch.setattr(UsedIds, "outcome_ever", report_pruned)
        execute_sql(
            gateway_dir, "UPDATE blocks_1 SET time_ms = 0"
        )  # the bank's index is far behind
        assert await gateway.process_messages() == []
        monkeypatch.undo()
        assert await gateway.process_messages() == ["ACSC"] * (len(texts) - 1) + ["RJCT RC04"]


async def test_status_request_selects_right_payment_when_uetr_is_shared(gateway_dir, uetr):
    """A customer payment, its cover payment and its return share one UETR."""
    covered_payment = build_message(uetr).replace("INDA", "COVE")
    status_request = build_message(uetr, "pacs.028.001.03")
    async with run_gateway(gateway_dir) as gateway:
        assert await gateway.answers(covered_payment) == ["AG03"]
        assert await gateway.answers(status_request) == ["PDNG"]
        assert await gateway.answers(build_message(uetr, "pacs.009.001.08")) == ["ACSC"]
        assert await gateway.answers(status_request.replace("M-1", "M-2")) == ["ACSC"]
        (recall_status,) = await gateway.answers(build_message(uetr, "camt.056.001.08"))
        assert not recall_status.startswith("CNCL"), "the cover has moved the money"


async def test_multi_payment_recall_ends_after_last_decision(gateway_dir, uetr, monkeypatch):
    second_uetr = str(uuid.uuid4())
    recall = build_message(uetr, "camt.056.001.08")
    (part,) = re.findall("<TxInf>.*</TxInf>", recall)
    recall = recall.replace(part, part + part.replace(uetr, second_uetr))

    async def submit_unreachable(_, transactions, **options):
        return [Unreachable("no node answers")] * len(transactions)

    async with run_gateway(gateway_dir) as gateway:
        monkeypatch.setattr(Wallet, "submit_many", submit_unreachable)
        statuses = await gateway.answers(build_message(second_uetr), recall)
        assert [status[:4] for status in statuses] == ["PDCR", "PDNG", "RJCR"]
        monkeypatch.undo()
        assert await gateway.process_messages() == ["CNCL", "RJCR NOOR", "RJCT DS02"]
        assert await gateway.database.read(message_store.read_backlog) == (0, None)


async def test_excessive_validity_period_is_rejected_at_startup(gateway_dir):
    with pytest.raises(OperationalError, match="valid_for_s: this network allows at most"):
        async with run_gateway(gateway_dir, valid_for_s=10**9):
            pass


def run_cli(line: str) -> str:
    result = CliRunner().invoke(app, shlex.split(line)[1:])
    assert result.exit_code == 0, (line, result.output, result.exception)
    return result.output


@pytest.fixture
def guide_net(tmp_path: Path) -> Iterator[RunningNetwork]:
    """Like the network of `network up`."""
    with run_network(tmp_path / "my-network") as running:
        running.fund(running.account("bank-a"), "100000.00", "EUR")
        running.start_books()
        yield running


def test_guide_commands_settle_payments_between_gateways(guide_net, monkeypatch):
    """Both banks exchange descriptors as in the reference. Each gateway runs as its own process."""
    net = guide_net
    monkeypatch.chdir(net.folder.parent)
    port = free_base_port(3)
    settings = re.search(r"```toml\n(.*?)```", PAGE, re.DOTALL)[1]
    Path("iso.toml").write_text(f'{settings}listen = "127.0.0.1:{port}"\n')
    peer_gateway = LocalGateway(LocalNetwork(net.folder), "bank-b", port=port + 1)
    set_up_gateways(peer_gateway)
    shutil.copy(load_config(peer_gateway.config).card, "bank-b.json")
    banks = re.search(r"```csv\n(.*?)```", PAGE, re.DOTALL)[1]
    Path("banks.csv").write_text(re.sub("[0-9a-f]+…", net.account("bank-b").hex(), banks))
    *setup_commands, start_command = re.findall(r"^tallystick .*", PAGE, re.MULTILINE)
    descriptor_commands = re.findall(r"^tallystick iso .*", REFERENCE, re.MULTILINE)
    for line in setup_commands + descriptor_commands:
        run_cli(line.replace("iso.bank-a.example:7691", f"127.0.0.1:{port}"))
    peer_config = f"--config {peer_gateway.config}"
    run_cli(f"tallystick iso trust hub-card.json {peer_config}")

    folder_uetr, cli_uetr = str(uuid.uuid4()), str(uuid.uuid4())
    send_command = "tallystick iso send payment.xml --config iso.toml"
    command = tallystick_command(*shlex.split(start_command)[1:])
    with subprocess.Popen(command, stdout=subprocess.PIPE) as gateway:
        try:
            peer_gateway.start()
            assert gateway.stdout.readline()
            Path("messages/in/.payment.xml").write_text(build_message(folder_uetr))
            Path("messages/in/.payment.xml").rename("messages/in/payment.xml")
            Path("payment.xml").write_text(build_message(cli_uetr))

            def are_both_settled() -> bool:
                CliRunner().invoke(app, shlex.split(send_command)[1:])
                return read_settled_uetrs(Path("messages/out")) == {folder_uetr, cli_uetr}

            wait_until(are_both_settled, interval_s=0.1)
            assert "<TxSts>ACSC</TxSts>" in run_cli(send_command)
        finally:
            gateway.terminate()
            peer_gateway.stop()
    with net.blocking_wallet("bank-b") as payee:
        assert payee.balance(confirmed=True).minor["EUR"] == 2_00


def read_settled_uetrs(folder: Path) -> set[str]:
    texts = (file.read_text() for file in folder.glob("*.xml"))
    return {re.search("<OrgnlUETR>(.*?)<", text)[1] for text in texts if ">ACSC<" in text}
