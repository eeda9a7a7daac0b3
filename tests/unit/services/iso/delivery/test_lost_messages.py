"""The payee's gateway recovers the messages that a restore of its store has lost."""

from unittest.mock import AsyncMock, patch

import pytest
from sqlalchemy import select

from tallystick.common.errors import OperationalError
from tallystick.network.proofs.uetr_ids import derive_payment_id
from tallystick.services.compliance.restores.reopening import RESTORE_GRACE_MS, reopen_decisions
from tallystick.services.compliance.screening import credit_legs
from tallystick.services.database.tables.screening import HITS
from tallystick.services.iso.delivery import lost_messages
from tallystick.services.sql.changes import Watch
from tests.books.ledgers import ALDER, BIRCH
from tests.unit.network.iso20022.samples import UETR
from tests.unit.services.iso.delivery.gateways import (
    lose_messages,
    make_outbound_payment,
    open_gateways,
)


async def announce_and_settle(fake_ledger, alder, attempt: int = 1) -> None:
    payer, payee, id_ = (
        fake_ledger.get_root_holder(ALDER),
        fake_ledger.get_root_holder(BIRCH),
        derive_payment_id("pacs.008", UETR, attempt),
    )
    (root,) = await alder.sender.hand_over(
        BIRCH, [make_outbound_payment(fake_ledger, payer, payee, payment=id_)]
    )
    fake_ledger.seal(
        fake_ledger.make_transfer(payer, payee, 1250_75, "EUR", id_, payload_root=root)
    )


@pytest.mark.parametrize("sharded", [False, True])
async def test_lost_messages_are_delivered_once(fake_ledger, tmp_path, monkeypatch, sharded):
    monkeypatch.setattr(credit_legs, "PAGE_MAX", 1)
    async with open_gateways(tmp_path, fake_ledger, ALDER, BIRCH, sharded=sharded) as (
        alder,
        birch,
    ):
        for attempt in (1, 2):
            await announce_and_settle(fake_ledger, alder, attempt)
        await lose_messages(birch)
        assert await birch.index_and_deliver() == 0
        await birch.lost_messages.recover()
        assert await birch.index_and_deliver() == 2
        fake_ledger.now_ms += lost_messages.RETRY_MS
        await birch.lost_messages.recover()
        assert await birch.index_and_deliver() == 0


async def test_request_survives_an_outage_and_a_restart(fake_ledger, tmp_path):
    async with open_gateways(tmp_path, fake_ledger, ALDER, BIRCH) as (alder, birch):
        await announce_and_settle(fake_ledger, alder)
        await lose_messages(birch)
        await birch.index_and_deliver()
        receiver, alder.receiver = alder.receiver, None  # the payer's gateway answers with an error
        await birch.lost_messages.recover()
        assert await birch.index_and_deliver() == 0
        alder.receiver = receiver
        await birch.sender.close()
        birch.start()
        await birch.lost_messages.recover()
        assert await birch.index_and_deliver() == 1


@pytest.mark.parametrize("is_during_pass", [False, True])
async def test_failover_repeats_the_search_since_the_stored_position(
    fake_ledger, tmp_path, monkeypatch, is_during_pass
):
    async def fail_over(*_):
        await lose_messages(birch)
        monkeypatch.setattr(lost_messages, "read_server_identity", lambda _: "standby")

    async with open_gateways(tmp_path, fake_ledger, ALDER, BIRCH) as (alder, birch):
        search = birch.lost_messages
        await search.recover()
        await announce_and_settle(fake_ledger, alder)
        await birch.index()
        await search.recover()
        if is_during_pass:
            fake_ledger.now_ms += lost_messages.SAVE_INTERVAL_MS
            with monkeypatch.context() as patch:
                patch.setattr(search, "_handle_missing", fail_over)
                with pytest.raises(OperationalError):
                    await search.recover()
        else:
            await fail_over()
        await search.recover()
        assert await birch.index_and_deliver() == 1


async def test_erased_message_is_not_requested_again(fake_ledger, tmp_path):
    async with open_gateways(tmp_path, fake_ledger, ALDER, BIRCH) as (alder, birch):
        await announce_and_settle(fake_ledger, alder)
        assert await birch.index_and_deliver() == 1
        await birch.lost_messages.recover()
        await lose_messages(birch)
        birch.start()
        await birch.lost_messages.recover()
        assert await birch.index_and_deliver() == 0


async def test_request_for_message_that_payer_lacks_is_refused_permanently(fake_ledger, tmp_path):
    async with open_gateways(tmp_path, fake_ledger, ALDER, BIRCH) as (alder, birch):
        await announce_and_settle(fake_ledger, alder)
        await lose_messages(alder)
        (reply,) = await birch.sender.request_resend(ALDER, [derive_payment_id("pacs.008", UETR)])
        assert reply.code == "NOOR"


class RestoredBank:
    """Birch, after a restore that has lost one message. Alder's gateway is down."""

    def __init__(self, alder, birch):
        self.alder, self.birch, self.ledger = alder, birch, birch.fake_ledger
        self.receiver, alder.receiver = alder.receiver, None

    async def start_instance(self):
        """Return the search of a new process, which stands by."""
        birch = self.birch
        search = lost_messages.LostMessages(
            birch.books, birch.vault, birch.sender, BIRCH, 5, (), lambda: self.ledger.now_ms
        )
        await search.start()
        return search

    async def take_over(self, search):
        """Run the first pass of an instance that has acquired the lease."""
        stop = AsyncMock(side_effect=StopAsyncIteration)
        with patch.object(Watch, "wait", stop), pytest.raises(StopAsyncIteration):
            await search.run()

    async def list_hits_after(self, search, wait_ms):
        self.ledger.now_ms += wait_ms
        await search.recover()
        return await self.birch.database.read(lambda db: db.scalars(select(HITS.c.state)).all())


@pytest.fixture
async def restored_bank(fake_ledger, tmp_path):
    async with open_gateways(tmp_path, fake_ledger, ALDER, BIRCH) as (alder, birch):
        await birch.lost_messages.start()
        await announce_and_settle(fake_ledger, alder)
        await lose_messages(birch)
        await birch.index()
        fake_ledger.now_ms += 6 * RESTORE_GRACE_MS
        await birch.database.write(reopen_decisions, birch.vault, fake_ledger.now_ms)
        yield RestoredBank(alder, birch)


async def test_wait_for_a_lost_message_begins_at_the_restore_if_the_gateway_ran(restored_bank):
    search = restored_bank.birch.lost_messages
    await restored_bank.take_over(search)
    assert await restored_bank.list_hits_after(search, RESTORE_GRACE_MS - 1) == []
    assert await restored_bank.list_hits_after(search, 1) == ["open"]


async def test_wait_for_a_lost_message_begins_when_the_gateway_starts(restored_bank):
    restored_bank.ledger.now_ms += 6 * RESTORE_GRACE_MS
    await restored_bank.take_over(search := await restored_bank.start_instance())
    assert await restored_bank.list_hits_after(search, RESTORE_GRACE_MS - 1) == []
    assert await restored_bank.list_hits_after(search, 1) == ["open"]


async def test_takeover_by_an_older_standby_does_not_restart_the_wait(restored_bank):
    restored_bank.ledger.now_ms += 6 * RESTORE_GRACE_MS
    standby, active = await restored_bank.start_instance(), await restored_bank.start_instance()
    await restored_bank.take_over(active)
    assert await restored_bank.list_hits_after(active, RESTORE_GRACE_MS // 2) == []
    await restored_bank.take_over(standby)
    assert await restored_bank.list_hits_after(standby, RESTORE_GRACE_MS // 2 - 1) == []
    assert await restored_bank.list_hits_after(standby, 1) == ["open"]


async def test_standby_that_takes_over_after_the_wait_asks_before_it_opens_a_hit(restored_bank):
    standby = await restored_bank.start_instance()
    restored_bank.ledger.now_ms += 6 * RESTORE_GRACE_MS
    restored_bank.alder.receiver = restored_bank.receiver
    await restored_bank.take_over(standby)
    assert await restored_bank.list_hits_after(standby, RESTORE_GRACE_MS) == []
    assert await restored_bank.birch.index_and_deliver() == 1


async def test_instances_with_different_start_times_open_one_hit_at_the_earlier_deadline(
    restored_bank,
):
    """Both search, as when the older one has not noticed yet that it has lost the lease."""
    await restored_bank.take_over(older := await restored_bank.start_instance())
    restored_bank.ledger.now_ms += RESTORE_GRACE_MS // 2
    await restored_bank.take_over(newer := await restored_bank.start_instance())
    assert await restored_bank.list_hits_after(older, RESTORE_GRACE_MS // 2 - 1) == []
    assert await restored_bank.list_hits_after(newer, 1) == []
    assert await restored_bank.list_hits_after(older, 0) == ["open"]
    assert await restored_bank.list_hits_after(newer, RESTORE_GRACE_MS) == ["open"]
    restored_bank.alder.receiver = restored_bank.receiver
    assert await restored_bank.list_hits_after(newer, lost_messages.RETRY_MS) == ["cleared"]


async def test_message_is_requested_for_as_long_as_its_case_is_open(fake_ledger, tmp_path):
    async with open_gateways(tmp_path, fake_ledger, ALDER, BIRCH) as (alder, birch):
        await announce_and_settle(fake_ledger, alder)
        await lose_messages(birch)
        await birch.index()
        receiver, alder.receiver = alder.receiver, None
        for _ in range(2):
            await birch.lost_messages.recover()
            fake_ledger.now_ms += lost_messages.GIVE_UP_MS + 1
        assert not birch.lost_messages._missing
        alder.receiver = receiver
        for is_open in (True, False):  # the first pass gets the message
            await birch.lost_messages.recover()
            state = await birch.database.read(lambda db: db.scalars(select(HITS.c.state)).one())
            assert (state == "open") is is_open
