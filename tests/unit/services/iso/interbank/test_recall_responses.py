"""The payee's bank declines a recall, and the payer's bank learns of it."""

from dataclasses import replace

from tallystick.network.iso20022.values import Case
from tallystick.services.iso.interbank.sender import OutboundNotice
from tallystick.services.iso.message_ids import key_of
from tallystick.services.iso.recall_responses import notices_for, refusal_of
from tests.books.ledgers import ALDER, BIRCH, CEDAR
from tests.unit.network.iso20022.samples import agent, one
from tests.unit.services.iso.interbank.hubs import handed, hubs, message

ID = key_of(message())
CASE = f"<RslvdCase><Id>C-1</Id><Cretr>{agent('Agt', 'BANKDEFF')}</Cretr></RslvdCase><Sts>"
RECALL = message("camt.056.001.08").content
(RECALLED,) = RECALL.payments


def response(status: str):
    return message("camt.029.001.09", RJCR=status, **{"<Sts>": CASE, "M-1": status})


async def test_only_the_payees_bank_declines_and_only_the_recall_that_it_answers(town, tmp_path):
    payer, payee = town.root(ALDER), town.root(BIRCH)
    async with hubs(tmp_path, town, ALDER, BIRCH, CEDAR) as (alder, birch, cedar):

        async def notices(sent):
            return await birch.books.ask(notices_for, BIRCH, key_of(sent), sent, sent.content)

        async def refusal(recalled=RECALLED, later_ms=0):
            since_ms = town.now_ms + later_ms
            return await refusal_of(alder.database, alder.vault, BIRCH, ID, recalled, since_ms)

        assert "No payment with the UETR" in await notices(response("RJCR"))
        (root,) = await alder.passing.hand_over(BIRCH, [handed(town, payer, payee, payment=ID)])
        town.seal(town.pays(payer, payee, 1250_75, "EUR", ID, payload_root=root))
        await birch.follow()

        (stranger,) = await cedar.passing.tell(
            ALDER, [OutboundNotice(b"\7" * 32, ID, response("RJCR"))]
        )
        assert stranger.is_final
        assert await birch.passing.tell(*await notices(response("PDCR"))) == [None]
        assert await refusal() is None

        assert await birch.passing.tell(*await notices(response("RJCR"))) == [None]
        assert (await refusal()).code == "CUST"
        assert await refusal(later_ms=1) is None
        assert await refusal(replace(RECALLED, case=Case("C-2", RECALL.assigner))) is None
        await alder.follow()
        assert [one(file).name for file in alder.received()] == ["camt.029.001.09"] * 2
