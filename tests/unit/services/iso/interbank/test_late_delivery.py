"""The message of a payment is delivered however late the payment settles or is noticed."""

from tallystick.network.wire.transactions import Instruction, Leg
from tallystick.network.wire.transactions.instructions import InstructionOption
from tallystick.services.iso.interbank import inbound_delivery
from tests.books.ledgers import ALDER, BIRCH
from tests.unit.services.iso.interbank.hubs import handed, hubs

HOUR_MS = 3_600_000


async def test_a_queued_payment_outlasts_its_announced_deadline(town, tmp_path):
    for level in range(2, 7):
        town.raise_level(level)
    payer, payee = town.root(ALDER), town.root(BIRCH)
    town.seal(town.pays(payer, town.root(BIRCH), town.balance(payer, "EUR"), "EUR"))
    async with hubs(tmp_path, town, ALDER, BIRCH) as (alder, birch):
        (root,) = await alder.passing.hand_over(BIRCH, [handed(town, payer, payee)])
        queued = Instruction(
            **town._common(payer, b"\1" * 32),
            legs=(Leg(payer.account, payee.account, "EUR", 1250_75),),
            settle_by_ms=town.now_ms + 24 * HOUR_MS,
            request=root,
            options=int(InstructionOption.MAY_QUEUE),
        )
        town.seal(town.purse.sign(queued, payer.key))
        town.now_ms += 5 * HOUR_MS
        town.seal()
        await birch.follow()
        assert birch.received() == []
        town.seal(town.issues(payer, 1250_75, "EUR"))
        town.now_ms += 2_000
        town.seal()
        await birch.follow()
        assert len(birch.received()) == 1


async def test_a_backlog_is_not_deleted_while_it_is_delivered(town, tmp_path, monkeypatch):
    monkeypatch.setattr(inbound_delivery, "DELIVERY_BATCH_MAX", 1)
    payer, payee, ids = town.root(ALDER), town.root(BIRCH), (b"\1" * 32, b"\2" * 32)
    async with hubs(tmp_path, town, ALDER, BIRCH) as (alder, birch):
        roots = await alder.passing.hand_over(
            BIRCH, [handed(town, payer, payee, it[0]) for it in ids]
        )
        for id_, root in zip(ids, roots, strict=True):
            town.seal(town.pays(payer, payee, 1250_75, "EUR", id_, payload_root=root))
        town.now_ms += 5 * HOUR_MS
        town.seal()
        await birch.follow()
        await birch.follow()
        assert len(birch.received()) == 2
