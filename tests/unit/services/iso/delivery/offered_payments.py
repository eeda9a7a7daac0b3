"""Two gateways, and an instant payment between them."""

import uuid
from unittest.mock import AsyncMock

import pytest

from tallystick.services.iso.delivery.offer_sender import OfferSender
from tallystick.services.iso.inquiries.received_statuses import ReceivedStatuses
from tallystick.services.iso.inquiries.requested_statuses import RequestedStatuses
from tallystick.services.iso.interbank.reply_kinds import AWAITS_ANSWER
from tallystick.services.iso.messages.message_ids import derive_message_key
from tallystick.services.iso.store import interbank_store
from tallystick.services.iso.store.interbank_store import Key, Row, Side
from tests.books.dialects import DATABASES
from tests.books.ledgers import ALDER, BIRCH
from tests.unit.network.iso20022.samples import parse_single_message
from tests.unit.services.iso.delivery.gateways import make_outbound_payment, open_gateways
from tests.unit.services.iso.instant_samples import (
    build_answer,
    build_instant,
    build_investigation,
    summarize,
)


class Payment:
    """One payment from Alder to Birch. The test plays Alder's worker and Birch's hub."""

    def __init__(self, banks, edit=lambda text: text, lead_ms=0):
        self.alder, self.birch = banks
        self.ledger, self.uetr = self.alder.fake_ledger, str(uuid.uuid4())
        self.deadline_ms = self.ledger.now_ms + lead_ms + 8_000
        message = parse_single_message(edit(build_instant(self.uetr, self.deadline_ms - 8_000)))
        self.key = Key(Side.RECEIVED, ALDER, derive_message_key(message))
        self.accounts = [self.ledger.get_root_holder(bank) for bank in (ALDER, BIRCH)]
        terms = {"payment": self.key.id, "until_ms": self.deadline_ms, "message": message}
        self.outbound = make_outbound_payment(self.ledger, *self.accounts, **terms)

    async def offer(self):
        (reply,) = await self.alder.offer_sender.send_payments(BIRCH, [self.outbound])
        if row := (await self.birch.database.read(interbank_store.fetch_rows, [self.key])).get(
            self.key
        ):
            self.root = row.root  # which the payer can compute from its own salt
        if isinstance(reply, Row):
            await self.alder.database.write(interbank_store.upsert_rows, [reply])
        return "acknowledged" if isinstance(reply, Row) else reply.code or reply.message

    async def answer(self, *status, text=None, at=None):
        report = parse_single_message(text or build_answer(self.uetr, *status)).content
        await (at or self.birch).offers.record_answers([report])

    def pay(self, late_ms=-3_000, is_honest=True, amount_minor=1250_75):
        terms = amount_minor, "EUR", self.key.id, self.deadline_ms if is_honest else 0, self.root
        return self.seal(late_ms, self.ledger.make_transfer(*self.accounts, *terms))[0].status

    def seal(self, late_ms, *transactions):
        self.ledger.now_ms = self.deadline_ms + late_ms - 500
        return self.ledger.seal(*transactions)

    async def fetch(self):
        """Let Birch's gateway work, and return what its hub then gets."""
        birch, texts = self.birch, []
        for _ in range(2):
            await birch.index_and_deliver()
            await birch.statuses.report_due()
        for kind in ("offers", "received"):
            messages = await birch.outbox.fetch(kind, 100)
            assert await birch.outbox.acknowledge([entry.id for entry in messages]) == len(messages)
            texts += [
                summarize(data.decode()) if kind == "offers" else kind for data in messages.values()
            ]
        return texts

    async def investigate(self, *agents, edit=str):
        request = build_investigation(self.uetr, self.deadline_ms - 8_000, *agents)
        (inquiry,) = parse_single_message(edit(request)).content.payments
        await self.birch.index()
        verdict = await self.birch.books.run_query(self.birch.statuses.find_status, inquiry)
        return verdict and verdict.status


@pytest.fixture(params=DATABASES)
def store(request):
    return "" if request.param == "sqlite" else request.getfixturevalue("server").create_database()


@pytest.fixture
async def banks(fake_ledger, tmp_path, store):
    async with open_gateways(
        tmp_path, fake_ledger, ALDER, BIRCH, stores=("", store), sharded=True
    ) as (alder, birch):
        birch.is_instant, birch.uses_folders = True, False
        birch.start()
        alder.offer_sender = OfferSender(
            alder.sender._own, alder.descriptors, alder.database, alder.vault
        )
        yield alder, birch
        await alder.offer_sender.close()


async def request_status(bank, text, outgoing=None):
    """Return a bank's answer to a pacs.028, given what it finds among its outgoing payments."""
    finder = AsyncMock(**{"find.return_value": outgoing, "reads.searches.get.return_value": None})
    received = ReceivedStatuses(bank.vault, bank.bank, bank.statuses._writer.agent)
    statuses = RequestedStatuses(bank.books, finder, received, bank.statuses, refunds=finder)
    (status,) = (await statuses.find(parse_single_message(text).content.payments)).values()
    return status.verdict


async def accept(banks):
    payment = Payment(banks)
    assert [await payment.offer(), await payment.offer()] == [AWAITS_ANSWER] * 2
    assert await payment.fetch() == ["offer"]
    await payment.answer()
    assert await payment.offer() == "acknowledged"
    return payment
