"""The payee's gateway spends a fixed number of transactions, statements and syncs on a batch. Only
each file's fsync and each record's encryption grow with it.
"""

from collections import Counter
from functools import partial
from os import urandom

import pytest
from sqlalchemy import update

from tallystick.network.iso20022.header_writer import RespondingBank
from tallystick.services.compliance.screening import lists
from tallystick.services.database.tables.screening import REQUESTS
from tallystick.services.database.time_zones import UTC
from tallystick.services.iso.delivery.inbound_delivery import InboundDelivery
from tallystick.services.iso.delivery.outbox import Outbox
from tallystick.services.iso.directory.store import find_known_accounts
from tallystick.services.iso.interbank.envelope import (
    ANSWER,
    AnnouncedPayment,
    Batch,
    encrypt_and_sign_envelope,
)
from tallystick.services.iso.reports.account_reports import Reporter
from tallystick.services.iso.reports.message_lookup import StoredMessages
from tallystick.services.iso.reports.notifications import Notifier
from tallystick.services.iso.reports.outbox import NotificationOutbox
from tallystick.services.iso.store.own_accounts import OwnAccounts
from tallystick.services.personal_data import vault
from tests.books.dialects import DATABASES
from tests.books.ledgers import ALDER, BIRCH
from tests.unit.services.iso.delivery.gateways import open_gateways, sample_message
from tests.work_counts import count_work

WRITER = RespondingBank("BANKFRPPXXX", None, None, None)
KINDS = "reads", "durable commits", "commits", "statements", "key reads", "fsyncs", "thread jobs"
BUDGETS = {
    "folder": {
        "receive": (2, 1, 0, 19, 4, 0, 5),
        "deliver": (1, 1, 1, 18, 0, 3, 5),
        "notify": (1, 1, 1, 17, 0, 3, 5),
    },
    "https": {
        "receive": (2, 1, 0, 19, 4, 0, 5),
        "deliver": (1, 1, 0, 13, 0, 0, 2),
        "notify": (1, 1, 0, 15, 0, 0, 2),
        "fetch": (3, 1, 1, 29, 0, 0, 5),
    },
}
"""The `KINDS` of each stage, by channel. Each file adds one fsync."""
RECORDS = {"folder": (3, 2), "https": (3, 3)}
"""The encryptions and decryptions of each payment."""


class PayeeStages:
    """Takes batches through Birch Bank's gateway, one stage at a time."""

    def __init__(self, alder, birch, channel):
        self.alder, self.birch, self.ledger = alder, birch, birch.fake_ledger
        self.payer, self.payee = map(self.ledger.get_root_holder, (ALDER, BIRCH))
        birch.receiver._store.directory = partial(find_known_accounts, birch.vault, BIRCH)
        folder, clock = birch.folder if channel == "folder" else None, lambda: self.ledger.now_ms
        self.outbox = Outbox(birch.database, clock, folder)
        self.delivery = InboundDelivery(
            birch.books,
            birch.vault,
            self.outbox,
            WRITER,
            pytest.fail,
            birch.offers.gate,
            OwnAccounts(BIRCH, frozenset({self.payee.account})),
            clock,
        )
        stored = StoredMessages(birch.vault, BIRCH, self.payee.account)
        reporter = Reporter(birch.books, BIRCH, WRITER, UTC, stored)
        self.notifier = Notifier(reporter, NotificationOutbox(birch.database, self.outbox))
        self.notifier.is_fetched = folder is None
        self.outbox.register("booked", self.notifier.load_contents)
        self.work = {}

    async def count(self, stage, step):
        with count_work(self.birch.database, self.birch.vault) as self.work[stage]:
            return await step()

    async def fetch(self):
        entries = await self.outbox.fetch(None, 500)
        return await self.outbox.acknowledge([entry.id for entry in entries])

    async def run_batch(self, size):
        birch, ledger, message = self.birch, self.ledger, sample_message()
        terms = self.payer.account, self.payee.account, "EUR", 1250_75, ledger.now_ms + 600_000
        payments = tuple(
            AnnouncedPayment(
                urandom(32), *terms, urandom(32), message.name, message.canonical, None
            )
            for _ in range(size)
        )
        key = self.alder.receiver._own.signing_key
        body = encrypt_and_sign_envelope(Batch(1, payments, ()), self.alder.card, key, birch.card)
        answer = await self.count("receive", partial(birch.receiver.process_envelope, body))
        clear = update(REQUESTS).values(is_screened=True, is_clear=True, lists=b"digest")
        await birch.database.write(lambda connection: connection.execute(clear))
        pay = partial(ledger.make_transfer, self.payer, self.payee, 1250_75, "EUR")
        ledger.seal(*(pay(item.id, payload_root=item.root) for item in ANSWER.decode(answer).taken))
        await birch.index()
        assert await self.count("deliver", self.delivery.deliver_settled) == size
        assert await self.count("notify", self.notifier.step)
        if self.outbox.folder is None:
            assert await self.count("fetch", self.fetch) == 2 * size


@pytest.mark.parametrize("engine", DATABASES)
@pytest.mark.parametrize("channel", BUDGETS)
async def test_work_per_batch_is_fixed(
    fake_ledger, tmp_path, monkeypatch, request, engine, channel
):
    monkeypatch.setattr(vault, "KEY_CACHE_S", 3_600)
    monkeypatch.setattr("tallystick.services.iso.reports.outbox.UNUSED_S_MAX", 3_600)
    monkeypatch.setattr(lists, "compute_current_digest", lambda _: b"digest")
    url = "" if engine == "sqlite" else request.getfixturevalue("server").create_database()
    async with open_gateways(tmp_path, fake_ledger, BIRCH, ALDER, stores=[url]) as (birch, alder):
        stages = PayeeStages(alder, birch, channel)
        await stages.notifier.start()
        await stages.run_batch(1)  # registers the parties and recovers the folders
        for size in (1, 20):
            await stages.run_batch(size)
            for stage, budget in BUDGETS[channel].items():
                expected = dict(zip(KINDS, budget, strict=True))
                expected["fsyncs"] += size if expected["fsyncs"] else 0
                if url:  # PostgreSQL's transactions need no thread
                    expected["thread jobs"] -= sum(budget[:3])
                if url and stage == "receive":
                    expected["statements"] += 1  # the lock against erasures
                work = stages.work[stage]
                assert {kind: work.counts[kind] for kind in KINDS} == expected, work.describe()
            total = sum((work.counts for work in stages.work.values()), Counter())
            records = total["encryptions"] / size, total["decryptions"] / size
            assert (records, total["key commits"]) == (RECORDS[channel], 0)
