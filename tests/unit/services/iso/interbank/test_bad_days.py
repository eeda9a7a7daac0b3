"""Despite crashes, a message is stored once and delivered once, and no payment is ordered without
its message.
"""

import pytest

from tallystick.network.wire.errors import OperationalError
from tallystick.services.iso.interbank import store
from tallystick.services.iso.interbank.atomic_folder import STAGED, AtomicFolder
from tallystick.services.iso.interbank.sender import DeliveryFailure, OutboundNotice
from tests.books.ledgers import ALDER, BIRCH
from tests.unit.network.iso20022.samples import one
from tests.unit.services.iso.interbank.hubs import handed, hubs, message


class Died(Exception):
    """Raised to simulate the death of the gateway process."""


async def test_a_receiver_that_dies_after_it_has_kept_a_message_gives_the_same_root_later(
    town, tmp_path, monkeypatch
):
    payment = handed(town, town.root(ALDER), town.root(BIRCH))
    async with hubs(tmp_path, town, ALDER, BIRCH) as (alder, birch):
        kept = []
        real = birch.taking.take

        async def dies(body):
            kept.append(await real(body))
            raise Died

        monkeypatch.setattr(birch.taking, "take", dies)
        (end,) = await alder.passing.hand_over(BIRCH, [payment])
        assert (end.code, len(kept)) == ("", 1)
        birch.start()
        (root,) = await alder.passing.hand_over(BIRCH, [payment])
        assert root in kept[0]


@pytest.mark.parametrize("dies_at", ["stage", "ready", "publish", "end"])
async def test_a_message_is_given_out_once_wherever_the_hub_dies(
    town, tmp_path, monkeypatch, dies_at
):
    """The bank's system collects the file immediately, and would treat a second file as a second
    payment.
    """
    payer, payee = town.root(ALDER), town.root(BIRCH)
    async with hubs(tmp_path, town, ALDER, BIRCH) as (alder, birch):
        (root,) = await alder.passing.hand_over(BIRCH, [handed(town, payer, payee)])
        town.seal(town.pays(payer, payee, 1250_75, "EUR", b"\1" * 32, payload_root=root))

        def after(real):
            def dies(*arguments):
                real(*arguments)
                raise Died

            return dies

        place = AtomicFolder if hasattr(AtomicFolder, dies_at) else store
        with monkeypatch.context() as patch:
            patch.setattr(place, dies_at, after(getattr(place, dies_at)))
            with pytest.raises(Died):
                await birch.follow()
        taken = birch.received()
        for file in (birch.folder / "received").glob("*.xml"):
            file.unlink()
        birch.start()
        for _ in range(2):
            await birch.follow()
            taken += birch.received()
            for file in (birch.folder / "received").glob("*.xml"):
                file.unlink()
        assert [one(file).canonical for file in taken] == [message().canonical]


async def test_a_staged_message_of_somebody_who_is_erased_does_not_stay(
    town, tmp_path, monkeypatch
):
    payer, payee = town.root(ALDER), town.root(BIRCH)
    async with hubs(tmp_path, town, ALDER, BIRCH) as (alder, birch):
        (root,) = await alder.passing.hand_over(BIRCH, [handed(town, payer, payee)])
        town.seal(town.pays(payer, payee, 1250_75, "EUR", b"\1" * 32, payload_root=root))

        def dies(*_):
            raise Died

        with monkeypatch.context() as patch:
            patch.setattr(store, "ready", dies)
            with pytest.raises(Died):
                await birch.follow()
        (left,) = (birch.folder / "received" / STAGED).iterdir()
        assert "Boulangerie Petit" in left.read_text()
        birch.vault.erase(*birch.vault.meant("Boulangerie Petit"))
        birch.start()
        await birch.follow()
        assert not left.exists()
        assert birch.received() == []


async def test_a_full_disk_at_the_sender_keeps_the_payment_back(town, tmp_path, monkeypatch):
    payment = handed(town, town.root(ALDER), town.root(BIRCH))
    async with hubs(tmp_path, town, ALDER, BIRCH) as (alder, _):

        async def full(*_):
            raise OperationalError("the disk is full")

        with monkeypatch.context() as patch:
            patch.setattr(alder.database, "keep", full)
            assert await alder.passing.hand_over(BIRCH, [payment]) == [
                DeliveryFailure("", "the disk is full")
            ]
        assert isinstance((await alder.passing.hand_over(BIRCH, [payment]))[0], bytes)


async def test_a_recall_arrives_once_for_a_payment_that_did(town, tmp_path):
    payer, payee = town.root(ALDER), town.root(BIRCH)
    recall = OutboundNotice(b"\7" * 32, b"\1" * 32, message("camt.056.001.08"))
    async with hubs(tmp_path, town, ALDER, BIRCH) as (alder, birch):
        assert [end.code for end in await alder.passing.tell(BIRCH, [recall])] == ["NOOR"]
        (root,) = await alder.passing.hand_over(BIRCH, [handed(town, payer, payee)])
        assert [end.code for end in await alder.passing.tell(BIRCH, [recall])] == [""]
        town.seal(town.pays(payer, payee, 1250_75, "EUR", b"\1" * 32, payload_root=root))
        await birch.follow()
        assert await alder.passing.tell(BIRCH, [recall]) == [None]
        assert await alder.passing.tell(BIRCH, [recall]) == [None]
        assert [await birch.follow() for _ in range(2)] == [1, 0]
        names = {one(file).name for file in birch.received()}
        assert names == {"pacs.008.001.08", "camt.056.001.08"}
