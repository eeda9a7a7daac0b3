"""The gateway under restrictions, queues and cut-offs, including restores."""

import asyncio
import shutil
import uuid
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from lxml import etree

from localnet.waiting import TIMEOUT_S, wait_until_async
from tallystick.common.clock import unix_ms
from tallystick.network.proofs.payment_refs import get_payment_reference
from tallystick.network.proofs.uetr_ids import derive_payment_id
from tallystick.network.wire.genesis import Parameters
from tallystick.network.wire.transactions import Instruction, Payment, Transfer
from tallystick.network.wire.transactions.codec import decode
from tallystick.network.wire.transactions.controls import RestrictionFlag
from tallystick.network.wire.transactions.queues import BusinessDay, date_to_number
from tallystick.services.iso.store import message_store
from tallystick.wallet.core.tx_builder import build_envelope
from tallystick.wallet.errors import RefundTooLarge
from tests.e2e.gateway.gateway_network import GatewayNetwork, run_gateway_network
from tests.e2e.gateway.stepped_gateway import (
    build_evidence,
    build_message,
    fetch_payee_balance,
    run_gateway,
)
from tests.unit.network.iso20022.samples import DAY, sample_document
from tests.virtual_clock import VirtualClock

RECALL, STATUS, RETURN = "camt.056.001.08", "pacs.028.001.03", "pacs.004.001.09"
HOUR_MS = 3_600_000
LEAD_MS = 45_000
"""How far ahead the tests set a deadline, to which they later advance the clock."""


@pytest.fixture(scope="module")
def net(tmp_path_factory: pytest.TempPathFactory, clock: VirtualClock) -> Iterator[GatewayNetwork]:
    """A network on which bank-a has no euros between tests."""
    folder = tmp_path_factory.mktemp("queues") / "network"
    parameters = Parameters(window_ms=1_000, idle_block_ms=500)
    with run_gateway_network(folder, parameters=parameters) as network:
        network.start_books()
        yield network


@pytest.fixture
def gateway_dir(net: GatewayNetwork, tmp_path: Path) -> Path:
    return net.copy_gateway(tmp_path / "gateway")


@pytest.fixture
def backup(gateway_dir: Path) -> Path:
    """A gateway that is restored from a backup in which it has received nothing."""
    return Path(shutil.copytree(gateway_dir, gateway_dir.with_name("backup")))


@pytest.fixture
def uetr() -> str:
    return str(uuid.uuid4())


async def fund(net: GatewayNetwork, amount: str = "1.00", asset: str = "EUR") -> None:
    await asyncio.to_thread(net.fund, net.settlement("bank-a"), amount, asset)


async def wait_for_final_transaction(
    net: GatewayNetwork, uetr: str, kind: str = "pacs.008"
) -> object:
    """Wait for a payment's final outcome, and return its signed transaction."""
    async with net.gateway_wallet("bank-a") as bank:
        outcome = await bank.fetch_outcome(bank.account, derive_payment_id(kind, uetr))
        return decode(
            (
                await bank.wait_for_outcome(outcome.reference, timeout_s=TIMEOUT_S)
            ).receipt.transaction
        )


def with_settlement_time(text: str, tag: str, at: datetime) -> str:
    element = f"<SttlmTmReq><{tag}>{at:%H:%M:%S}Z</{tag}></SttlmTmReq>"
    return text.replace(f"{DAY}</IntrBkSttlmDt>", f"{at.date()}</IntrBkSttlmDt>{element}")


async def test_transfer_that_an_earlier_release_has_signed_is_paid_once(
    net, gateway_dir, backup, uetr
):
    """Below protocol level 6, a gateway stored its payments as plain transfers."""
    before = await fetch_payee_balance(net)
    async with run_gateway(gateway_dir) as gateway, net.gateway_wallet("bank-a") as bank:
        await gateway.take(build_message(uetr))
        (row,) = await gateway.database.read(message_store.read_due_messages, unix_ms(), 1)
        envelope = build_envelope(bank.terms, bank.account, row.key, unix_ms(), 600_000)
        transfer = bank.sign(Transfer(*envelope, net.settlement("bank-b"), "EUR", 1_00))
        await gateway.database.write_durably(message_store.store_signed, {row.number: transfer.raw})
        async with run_gateway(backup) as restored:
            assert await restored.answers(build_message(uetr)) == ["PDNG"]
        assert await gateway.process_messages() == ["PDNG"]  # the id is taken, but not rejected
        await fund(net)
        assert isinstance(await wait_for_final_transaction(net, uetr), Instruction)
        assert await gateway.process_messages() == ["ACSC"]
    assert await fetch_payee_balance(net) == before + 1_00


async def test_queued_payment_is_pending_then_settles_once(net, gateway_dir, backup, uetr):
    root, announced, before = b"\1" * 32, [], await fetch_payee_balance(net)

    class FakeInterbankSender:
        async def hand_over(self, bank, payments):
            announced.extend(payments)
            return [build_evidence(bank, payments[0], root)]

    order = build_message(uetr).replace(
        "</IntrBkSttlmDt>", "</IntrBkSttlmDt><SttlmPrty>URGT</SttlmPrty>"
    )
    async with run_gateway(gateway_dir) as gateway:
        gateway.gateway.worker._parts.processor.delivery.sender = FakeInterbankSender()
        assert await gateway.answers(order) == ["PDNG"]
        assert "queued until the account has enough funds" in gateway.responses[0]
        async with run_gateway(backup) as restored:
            assert await restored.answers(order, build_message(uetr, STATUS)) == ["PDNG", "PDNG"]
        await fund(net)
        signed = await wait_for_final_transaction(net, uetr)
        assert await gateway.process_messages() == ["ACSC"]
    assert (signed.priority, signed.options, get_payment_reference(signed)) == (2, 7, root)
    assert signed.settle_by_ms == announced[0].until_ms > unix_ms() + 23 * HOUR_MS
    async with run_gateway(backup) as restored:
        assert await restored.process_messages() == ["ACSC"]
    assert await fetch_payee_balance(net) == before + 1_00


async def test_recall_revokes_queued_payment_after_restore(net, gateway_dir, backup, uetr):
    async with run_gateway(gateway_dir) as gateway, run_gateway(backup) as restored:
        assert await gateway.answers(build_message(uetr)) == ["PDNG"]
        assert await restored.answers(build_message(uetr, RECALL)) == ["CNCL"]
        assert await gateway.process_messages() == ["RJCT DS02"]
        assert await restored.answers(build_message(uetr)) == ["RJCT DS02"]


async def test_recall_racing_with_settlement_is_rejected(net, gateway_dir, uetr, monkeypatch):
    async with run_gateway(gateway_dir) as gateway:
        assert await gateway.answers(build_message(uetr)) == ["PDNG"]
        wallet = gateway.gateway.monitor.wallet
        cancel = wallet.cancel

        async def cancel_after_settlement(*args, **kwargs):
            await fund(net)
            await wait_for_final_transaction(net, uetr)
            return await cancel(*args, **kwargs)

        monkeypatch.setattr(wallet, "cancel", cancel_after_settlement)
        assert await gateway.answers(build_message(uetr, RECALL)) == ["ACSC", "PDCR"]


async def test_queued_payment_expires_at_reject_time(net, clock, gateway_dir, backup, uetr):
    async with run_gateway(gateway_dir) as gateway:
        deadline_ms = unix_ms() + LEAD_MS
        reject_time = datetime.fromtimestamp(deadline_ms / 1_000, UTC)
        order = with_settlement_time(build_message(uetr), "RjctTm", reject_time)
        assert await gateway.answers(order) == ["PDNG"]
        clock.advance_to(deadline_ms)
        await wait_for_final_transaction(net, uetr)
        assert await gateway.process_messages() == ["RJCT AM04"]
        assert "still queued at its deadline" in gateway.responses[0]
    async with run_gateway(backup) as restored:
        assert await restored.answers(order) == ["RJCT AM04"]


async def test_only_settlement_accounts_can_queue(net, gateway_dir, backup, tmp_path, uetr):
    if datetime.now(UTC).hour == 23:
        pytest.skip("needs a time later on the same day")
    account = await net.open_gateway_account()
    future_order = with_settlement_time(
        build_message(uetr), "FrTm", datetime.now(UTC) + timedelta(minutes=30)
    )
    async with (
        run_gateway(gateway_dir, account=account.hex()) as gateway,
        net.wallet("bank-a") as bank,
    ):
        plain_uetr = str(uuid.uuid4())
        assert await gateway.answers(build_message(plain_uetr)) == ["RJCT AM04"]
        outcome = await bank.fetch_outcome(account, derive_payment_id("pacs.008", plain_uetr))
        assert isinstance(decode(outcome.receipt.transaction), Payment)
        assert await gateway.answers(future_order.replace(uetr, str(uuid.uuid4()))) == ["RJCT DT04"]
        assert await bank.assign_bank_role("settlement-account", account)
        await gateway.gateway.rules.refresh()
        assert await gateway.answers(future_order) == ["PDNG"]
        assert "earliest settlement time" in gateway.responses[0]
        assert await bank.assign_bank_role("settlement-account", net.settlement("bank-a"))
    async with run_gateway(backup, account=account.hex()) as restored:
        # DT04 would claim that nothing was paid, although the payment can still settle.
        assert await restored.answers(future_order) == ["PDNG"]
        assert await restored.answers(build_message(uetr, RECALL)) == ["CNCL", "RJCT DS02"]


async def test_queued_return_reduces_refundable_amount(net, gateway_dir, uetr):
    await asyncio.to_thread(net.fund, net.settlement("bank-b"), "1.00", "EUR")
    async with net.gateway_wallet("bank-a") as bank, net.gateway_wallet("bank-b") as payer:
        assert await payer.pay(bank.account, "1.00", "EUR", id=derive_payment_id("pacs.008", uetr))
        assert await bank.pay(net.account("bank-c"), "1.00", "EUR")
        await asyncio.to_thread(net.fund, net.account("bank-c"), "0.01", "EUR")
        payment = (await bank.history(limit=2))[1]
        async with run_gateway(gateway_dir, books=net.books_config) as gateway:
            assert await gateway.answers(build_message(uetr, RETURN)) == ["PDNG"]
            with pytest.raises(RefundTooLarge):
                await bank.refund(payment, "1.00")
            (row,) = await gateway.database.read(
                message_store.read_due_messages, unix_ms() + HOUR_MS, 1
            )
            await gateway.database.write(
                message_store.reschedule, [row.number], unix_ms() + HOUR_MS
            )
            await gateway.gateway.pending.check()
            await fund(net)

            async def find_due_messages():
                await gateway.gateway.pending.check()
                return await gateway.database.read(message_store.read_due_messages, unix_ms(), 1)

            await wait_until_async(find_due_messages, "the payment's end made no message due")
            assert await gateway.process_messages() == ["ACSC"]
            with pytest.raises(RefundTooLarge):
                await bank.refund(payment, "1.00")


async def test_controls_give_generic_reasons_and_allow_marker_transactions(net, gateway_dir):
    account = await net.open_gateway_account("50.00")
    row = {"asset": "EUR", "account": account.hex(), "measure": "amount sent", "per": "payment"}
    row |= {"threshold": "5.00", "action": "reject", "visible": True}
    large, stopped, unknown, recalled = (str(uuid.uuid4()) for _ in range(4))
    async with (
        run_gateway(gateway_dir, account=account.hex()) as gateway,
        net.wallet("bank-a") as bank,
    ):
        assert await bank.apply_change({"bank_rule": [row]})
        assert await gateway.answers(build_message(large, amount="6.00")) == ["RJCT AM14"]
        assert await bank.restrict(account, RestrictionFlag.CLOSED)
        assert await gateway.answers(build_message(stopped)) == ["RJCT MS03"]
        assert "restrict" not in gateway.responses[0]
        assert await gateway.answers(build_message(unknown).replace("BANKFRPP", "NOBKFRPP")) == [
            "RJCT RC04"
        ]
        order_and_recall = build_message(recalled), build_message(recalled, RECALL)
        assert await gateway.answers(*order_and_recall) == ["CNCL", "RJCT DS02"]


async def test_customer_cutoff_and_day_close_reject_payments(net, clock, gateway_dir, uetr):
    customer, close_ms = str(uuid.uuid4()), unix_ms() + LEAD_MS
    today = datetime.now(UTC).date()
    day = BusinessDay(
        date_to_number(today), close_ms - 2 * HOUR_MS, close_ms - HOUR_MS, close_ms, close_ms
    )
    async with run_gateway(gateway_dir) as gateway, net.wallet("central-bank") as issuer:
        assert await issuer.set_calendar(await issuer.plan_calendar("USD", [day]))
        orders = build_message(customer), build_message(uetr, "pacs.009.001.08")
        orders = (order.replace("EUR", "USD").replace(DAY, str(today)) for order in orders)
        assert await gateway.answers(*orders) == [
            "PDNG",
            "RJCT TM01",
        ]
        query = sample_document("camt.018.001.05").replace(
            "</SysCcy>", "</SysCcy><SysCcy>USD</SysCcy><SysCcy>NOK</SysCcy>"
        )
        await gateway.answers(query)
        euro, dollar, krone = etree.fromstring(gateway.responses[0].encode()).iter("{*}BizRpt")
        assert [report.findtext(".//{*}Sts/{*}Cd") for report in (euro, dollar)] == ["ACTV", "CLSG"]
        assert dollar.findtext(".//{*}SysDt/{*}Dt") == today.isoformat()
        assert len(dollar.findall(".//{*}Evt")) == 4
        assert krone.findtext(".//{*}Err/{*}Prtry") == "AM03"
        clock.advance_to(close_ms)
        await wait_for_final_transaction(net, uetr, "pacs.009")
        assert await gateway.process_messages() == ["RJCT ED05"]
        next_date = today + timedelta(days=1)
        next_day = BusinessDay(date_to_number(next_date), close_ms, *[close_ms + HOUR_MS] * 3)
        assert await issuer.set_calendar(await issuer.plan_calendar("USD", [next_day]))
        await fund(net, asset="USD")
        await gateway.gateway.rules.refresh()
        again = (
            build_message(uetr, "pacs.009.001.08")
            .replace("EUR", "USD")
            .replace(DAY, str(next_date))
        )
        assert await gateway.answers(again) == ["ACSC"]


async def test_restored_settings_with_the_former_account_pay_nothing_again(
    net, gateway_dir, backup, uetr
):
    account = await net.open_gateway_account("1.00")
    async with run_gateway(gateway_dir), net.wallet("bank-a") as bank:
        assert await bank.assign_bank_role("settlement-account", account)
    async with run_gateway(gateway_dir, account=account.hex()) as gateway:
        assert await gateway.answers(build_message(uetr)) == ["ACSC"]
    balance = await fetch_payee_balance(net)
    async with run_gateway(backup) as restored:
        assert await restored.answers(build_message(uetr)) == ["ACSC"]
    assert await fetch_payee_balance(net) == balance
