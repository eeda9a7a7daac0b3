"""The gateway under restrictions, queues and cut-offs, including restores and an upgrade."""

import asyncio
import shutil
import uuid
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from lxml import etree

from localnet.gateway import LocalHub
from localnet.network import LocalNetwork
from tallystick.common.clock import unix_ms
from tallystick.network.proofs.payment_refs import named_by
from tallystick.network.proofs.uetr_ids import payment_id
from tallystick.network.wire.genesis import Parameters
from tallystick.network.wire.transactions import Instruction, Transfer
from tallystick.network.wire.transactions.codec import decode
from tallystick.network.wire.transactions.controls import RestrictionFlag
from tallystick.network.wire.transactions.queues import BusinessDay, date_number
from tallystick.services.iso import store
from tallystick.services.iso.payment_submission import PaymentSubmitter
from tallystick.testing import RunningNetwork, running_network
from tallystick.wallet.errors import RefundTooLarge
from tests.e2e.gateway import message, received, running
from tests.unit.network.iso20022.samples import DAY, document

pytestmark = pytest.mark.slow

RECALL, STATUS, RETURN = "camt.056.001.08", "pacs.028.001.03", "pacs.004.001.09"
HOUR_MS = 3_600_000


@pytest.fixture(scope="module")
def level_5(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningNetwork]:
    """A network on which bank-a has no euros between tests."""
    folder = tmp_path_factory.mktemp("queues") / "network"
    parameters = Parameters(window_ms=1_000, idle_block_ms=500)
    with running_network(folder, members=1, parameters=parameters) as network:
        network.start_books()
        network.raise_level(5)
        LocalHub(LocalNetwork(network.folder), "bank-a", passes=False).make()
        yield network


@pytest.fixture(scope="module")
def net(level_5: RunningNetwork) -> RunningNetwork:
    level_5.raise_to_latest_level()
    return level_5


@pytest.fixture
def office(level_5: RunningNetwork, tmp_path: Path) -> Path:
    return Path(shutil.copytree(level_5.folder / "hubs" / "bank-a", tmp_path / "office"))


@pytest.fixture
def backup(office: Path) -> Path:
    """A gateway that is restored from a backup in which it has received nothing."""
    return Path(shutil.copytree(office, office.with_name("backup")))


@pytest.fixture
def uetr() -> str:
    return str(uuid.uuid4())


async def fund(net: RunningNetwork, amount: str = "1.00", asset: str = "EUR") -> None:
    await asyncio.to_thread(net.fund, net.account("bank-a"), amount, asset)


async def ended(net: RunningNetwork, uetr: str, kind: str = "pacs.008") -> object:
    """Wait for a payment's final outcome, and return its signed transaction."""
    async with net.wallet("bank-a") as bank:
        found = await bank.resolve(bank.account, payment_id(kind, uetr))
        return decode(
            (await bank.wait_for_outcome(found.reference, timeout_s=60)).receipt.transaction
        )


def timed(text: str, tag: str, at: datetime) -> str:
    asked = f"<SttlmTmReq><{tag}>{at:%H:%M:%S}Z</{tag}></SttlmTmReq>"
    return text.replace(f"{DAY}</IntrBkSttlmDt>", f"{at.date()}</IntrBkSttlmDt>{asked}")


async def test_a_payment_that_is_in_flight_during_the_upgrade_is_paid_once(
    level_5, office, backup, uetr, monkeypatch
):
    """This test must run first, because it performs the upgrade."""

    async def not_sent(*_, **__):
        return

    async with running(office) as hub:
        assert await hub.answers(message(str(uuid.uuid4()))) == ["RJCT AM04"]
        with monkeypatch.context() as patch:
            patch.setattr(PaymentSubmitter, "submit", not_sent)
            assert await hub.answers(message(uetr)) == ["PDNG"]
        await asyncio.to_thread(level_5.raise_to_latest_level)
        before = await received(level_5)
        async with running(backup) as restored:
            assert await restored.answers(message(uetr)) == ["PDNG"]
        assert await hub.work() == []  # its signed transfer must not be reported as rejected
        await fund(level_5)
        assert isinstance(await ended(level_5, uetr), Instruction)
        assert await hub.work() == ["ACSC"]
    assert await received(level_5) == before + 1_00


async def test_a_queued_payment_is_pending_and_then_settles_once(net, office, backup, uetr):
    root, announced, before = b"\1" * 32, [], await received(net)

    class Banks:
        async def hand_over(self, bank, payments):
            announced.extend(payments)
            return [root]

    order = message(uetr).replace("</IntrBkSttlmDt>", "</IntrBkSttlmDt><SttlmPrty>URGT</SttlmPrty>")
    async with running(office) as hub:
        hub.hub.working._parts.paying._handing = Banks()
        assert await hub.answers(order) == ["PDNG"]
        assert "queued until the account has enough funds" in hub.said[0]
        async with running(backup) as restored:
            assert await restored.answers(order, message(uetr, STATUS)) == ["PDNG", "PDNG"]
        await fund(net)
        signed = await ended(net, uetr)
        assert await hub.work() == ["ACSC"]
    assert (signed.priority, signed.options, named_by(signed)) == (2, 6, root)
    assert signed.settle_by_ms == announced[0].until_ms > unix_ms() + 23 * HOUR_MS
    async with running(backup) as restored:
        assert await restored.work() == ["ACSC"]
    assert await received(net) == before + 1_00


async def test_a_recall_revokes_a_queued_payment_even_after_a_restore(net, office, backup, uetr):
    async with running(office) as hub, running(backup) as restored:
        assert await hub.answers(message(uetr)) == ["PDNG"]
        assert await restored.answers(message(uetr, RECALL)) == ["CNCL"]
        assert await hub.work() == ["RJCT DS02"]
        assert await restored.answers(message(uetr)) == ["RJCT DS02"]


async def test_a_recall_that_loses_the_race_with_settlement_is_not_confirmed(
    net, office, uetr, monkeypatch
):
    async with running(office) as hub:
        assert await hub.answers(message(uetr)) == ["PDNG"]
        wallet = hub.hub.monitor.wallet
        cancel = wallet.cancel

        async def late(*args, **more):
            await fund(net)
            await ended(net, uetr)
            return await cancel(*args, **more)

        monkeypatch.setattr(wallet, "cancel", late)
        assert await hub.answers(message(uetr, RECALL)) == ["ACSC", "RJCR NARR"]


async def test_a_payment_expires_in_the_queue_at_its_reject_time(net, office, backup, uetr):
    async with running(office) as hub:
        order = timed(message(uetr), "RjctTm", datetime.now(UTC) + timedelta(seconds=8))
        assert await hub.answers(order) == ["PDNG"]
        await ended(net, uetr)
        assert await hub.work() == ["RJCT AM04"]
        assert "still queued at its deadline" in hub.said[0]
    async with running(backup) as restored:
        assert await restored.answers(order) == ["RJCT AM04"]


async def test_only_a_settlement_account_queues(net, office, backup, tmp_path, uetr):
    if datetime.now(UTC).hour == 23:
        pytest.skip("needs a time later on the same day")
    account = await asyncio.to_thread(net.open_account, "bank-a", net.signer("bank-a"), 3)
    later = timed(message(uetr), "FrTm", datetime.now(UTC) + timedelta(minutes=30))
    async with running(office, account=account.hex()) as hub, net.wallet("bank-a") as bank:
        plain = str(uuid.uuid4())
        assert await hub.answers(message(plain)) == ["RJCT AM04"]
        found = await bank.resolve(account, payment_id("pacs.008", plain))
        assert isinstance(decode(found.receipt.transaction), Transfer)
        assert (await hub.hub.inbox._intake.take([later.encode()])).bad.reason == "DT04"
        assert await bank.assign_bank_role("settlement-account", account)
        await hub.hub.rules.refresh()
        assert await hub.answers(later) == ["PDNG"]
        assert "earliest settlement time" in hub.said[0]
        assert await bank.assign_bank_role("settlement-account", None)
    async with running(backup, account=account.hex()) as restored:
        # DT04 would claim that nothing was paid, although the payment can still settle.
        assert await restored.answers(later) == ["PDNG"]
        assert await restored.answers(message(uetr, RECALL)) == ["CNCL", "RJCT DS02"]


async def test_a_queued_return_counts_against_refunds(net, office, uetr):
    await asyncio.to_thread(net.fund, net.account("bank-b"), "1.00", "EUR")
    async with net.wallet("bank-a") as bank, net.wallet("bank-b") as payer:
        assert await payer.pay(bank.account, "1.00", "EUR", id=payment_id("pacs.008", uetr))
        assert await bank.pay(net.account("bank-c"), "1.00", "EUR")
        await asyncio.to_thread(net.fund, net.account("bank-c"), "0.01", "EUR")
        payment = (await bank.history(limit=2))[1]
        async with running(office, books=net.folder / "books" / "books.toml") as hub:
            assert await hub.answers(message(uetr, RETURN)) == ["PDNG"]
            with pytest.raises(RefundTooLarge):
                await bank.refund(payment, "1.00")
            (row,) = await hub.database.read(store.due, unix_ms() + HOUR_MS, 1)
            await hub.database.write(store.postpone, [row.number], unix_ms() + HOUR_MS)
            await hub.hub.pending.check()
            await fund(net)
            async with asyncio.timeout(60):  # the end of the payment makes its message due
                while not await hub.database.read(store.due, unix_ms(), 1):
                    await hub.hub.pending.check()
                    await asyncio.sleep(0.1)
            assert await hub.work() == ["ACSC"]
            with pytest.raises(RefundTooLarge):
                await bank.refund(payment, "1.00")


async def test_limits_and_restrictions_have_neutral_reasons_and_markers_still_work(net, office):
    key = net.signer("bank-a")
    account = await asyncio.to_thread(net.open_account, "bank-a", key, 3)
    await asyncio.to_thread(net.fund, account, "50.00", "EUR")
    row = {"asset": "EUR", "account": account.hex(), "measure": "amount sent", "per": "payment"}
    row |= {"threshold": "5.00", "action": "reject", "visible": True}
    large, stopped, unknown, recalled = (str(uuid.uuid4()) for _ in range(4))
    async with running(office, account=account.hex()) as hub, net.wallet("bank-a") as bank:
        assert await bank.change({"bank_rule": [row]})
        assert await hub.answers(message(large, amount="6.00")) == ["RJCT AM14"]
        assert await bank.restrict(account, RestrictionFlag.CLOSED)
        assert await hub.answers(message(stopped)) == ["RJCT MS03"]
        assert "restrict" not in hub.said[0]
        assert await hub.answers(message(unknown).replace("BANKFRPP", "NOBKFRPP")) == ["RJCT RC04"]
        both = message(recalled), message(recalled, RECALL)
        assert await hub.answers(*both) == ["CNCL", "RJCT DS02"]


async def test_the_customer_cutoff_and_the_close(net, office, uetr):
    customer, close_ms = str(uuid.uuid4()), unix_ms() + 12_000
    today = datetime.now(UTC).date()
    day = BusinessDay(
        date_number(today), close_ms - 2 * HOUR_MS, close_ms - HOUR_MS, close_ms, close_ms
    )
    async with running(office) as hub, net.wallet("central-bank") as issuer:
        assert await issuer.set_calendar(await issuer.plan_calendar("USD", [day]))
        orders = message(customer), message(uetr, "pacs.009.001.08")
        orders = (it.replace("EUR", "USD").replace(DAY, str(today)) for it in orders)
        assert await hub.answers(*orders) == [
            "PDNG",
            "RJCT TM01",
        ]
        query = document("camt.018.001.05").replace(
            "</SysCcy>", "</SysCcy><SysCcy>USD</SysCcy><SysCcy>NOK</SysCcy>"
        )
        await hub.answers(query)
        euro, dollar, krone = etree.fromstring(hub.said[0].encode()).iter("{*}BizRpt")
        assert [it.findtext(".//{*}Sts/{*}Cd") for it in (euro, dollar)] == ["ACTV", "CLSG"]
        assert dollar.findtext(".//{*}SysDt/{*}Dt") == today.isoformat()
        assert len(dollar.findall(".//{*}Evt")) == 4
        assert krone.findtext(".//{*}Err/{*}Prtry") == "AM03"
        await ended(net, uetr, "pacs.009")
        assert await hub.work() == ["RJCT ED05"]
        next_date = today + timedelta(days=1)
        next_day = BusinessDay(date_number(next_date), close_ms, *[close_ms + HOUR_MS] * 3)
        assert await issuer.set_calendar(await issuer.plan_calendar("USD", [next_day]))
        await fund(net, asset="USD")
        await hub.hub.rules.refresh()
        again = message(uetr, "pacs.009.001.08").replace("EUR", "USD").replace(DAY, str(next_date))
        assert await hub.answers(again) == ["ACSC"]
