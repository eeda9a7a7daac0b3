"""No reader of the books stops at an entry of a later release, or reports it as money received.

Bob receives three payments. The test rewrites the row of the second as a later release might.
"""

import json
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any

import msgspec
import pytest
from sqlalchemy import update

from tallystick.network.ethereum.ledger_port import LogQuery as WantedLogs
from tallystick.network.iso20022.camt_writer import WITHIN_DAY
from tallystick.network.wire.errors import InvariantError
from tallystick.services.books.api import schemas
from tallystick.services.books.api.events import StreamSubscription, encode_event_page
from tallystick.services.books.api.serializers import payment_document
from tallystick.services.books.api.statement_rows import COLUMNS, StatementHead, statement_rows
from tallystick.services.books.api.webhook_events import LedgerEvents
from tallystick.services.books.cursor import Place
from tallystick.services.books.database import Database
from tallystick.services.books.ethereum.digest_cache import DigestCache
from tallystick.services.books.ethereum.ledger_reads import LedgerReads
from tallystick.services.books.queries import PaymentQuery, history
from tallystick.services.books.queries.payments import payment
from tallystick.services.books.read_snapshot import Books
from tallystick.services.books.time_zones import zone_of
from tallystick.services.books.visibility import Viewer
from tallystick.services.books.webhooks.subscriptions import Webhook
from tallystick.services.fraud.payment_source import BEFORE_ALL, payments_after
from tallystick.services.iso.account_reports import Reporter, ReportFile
from tallystick.services.iso.notifications import Notifier
from tallystick.services.relay import event_reader
from tests.books.ledgers import ALDER, BIRCH, Holder, Town, filled_books, town_genesis
from tests.unit.services.iso.statements import BY, page_of

SUPERVISOR = Viewer("supervisor", everything=True)
START = Place(0, 0)
FIRST, SECOND, THIRD = 1_00, 20_00, 3_00
LATER = {
    "status": {"status": 200, "reason": 60_000},
    "kind": {"kind": 120},
    "cause": {"cause": 200},
    "kind without an amount": {"kind": 120, "amount_minor": None},
    "kind without an asset": {"kind": 120, "asset": None, "amount_minor": None},
}


@dataclass(frozen=True)
class Scene:
    database: Database
    books: Books
    town: Town
    alice: Holder
    bob: Holder
    place: Place
    """The position of the second payment."""

    async def rewrite(self, table: str = "payments", **columns: object) -> None:
        rows = await self.books.ask(lambda look: getattr(look.tables, table))
        change = update(rows).where(rows.c.position == self.place.position).values(**columns)
        await self.database.write(lambda connection: connection.execute(change).rowcount)

    @property
    def reporter(self) -> Reporter:
        return Reporter(self.books, BIRCH, BY, zone_of("UTC"))

    async def report(self) -> list[ReportFile]:
        now = datetime.fromtimestamp(self.town.blocks[-1].header.time_ms / 1000, UTC)
        files = self.reporter.day(WITHIN_DAY, self.bob.account, now.date(), now)
        return [file async for file in files]


@pytest.fixture
async def scene(database: Database) -> Scene:
    town = Town(town_genesis())
    alice, bob = town.open(ALDER), town.open(BIRCH)
    town.seal(town.issues(alice, 100_00))
    _, second, _ = (town.seal(town.pays(alice, bob, each))[0] for each in (FIRST, SECOND, THIRD))
    books = await filled_books(database, town)
    return Scene(database, books, town, alice, bob, Place(second.height, second.index))


@pytest.fixture(params=LATER)
async def later(scene: Scene, request: pytest.FixtureRequest) -> Scene:
    await scene.rewrite(**LATER[request.param])
    return scene


def check(scene: Scene, entries: Sequence[dict[str, Any]]) -> None:
    """The second payment is absent or unknown, and the third follows with the right balance."""
    second = [each for each in entries if each["place"] == str(scene.place)]
    assert {(each["status"], each["moved_minor"]) for each in second} <= {("unknown", "0")}
    received = [each for each in entries if each["account"] == scene.bob.account.hex()]
    settled = [each for each in received if each["status"] == "settled"]
    assert [int(each["moved_minor"]) for each in settled] == [FIRST, THIRD]
    assert int(received[-1]["balance_minor"]) == FIRST + SECOND + THIRD


async def relayed(scene: Scene) -> list[dict[str, Any]]:
    wanted = event_reader.EventFilter(None, for_bank=True)
    read = await scene.books.ask(event_reader.events_after, wanted, START, 100)
    assert read.is_level
    return [msgspec.to_builtins(each.entry) for each in read.events]


async def streamed(scene: Scene, account: bytes | None) -> list[dict[str, Any]]:
    page = await scene.books.ask(
        encode_event_page, StreamSubscription(SUPERVISOR, account, receipts=True), START
    )
    lines = page.text.decode().splitlines()
    return [json.loads(line.removeprefix("data: ")) for line in lines if line.startswith("data")]


async def test_the_relay_continues(later: Scene) -> None:
    check(later, await relayed(later))


async def test_streams_continue(later: Scene) -> None:
    for account in (None, later.bob.account):
        entries = await streamed(later, account)
        check(later, entries)
        for each in entries:
            assert (each.pop("receipt", None) is None) == (each["status"] == "unknown")
            schemas.Line.model_validate_json(json.dumps(each))


async def test_webhooks_continue(later: Scene) -> None:
    webhook = Webhook(1, "https://bank.example/", (), SUPERVISOR, None, 0)
    events, _ = await LedgerEvents(later.books).after(webhook, 32)
    check(later, [json.loads(each.body)["data"] for each in events])


async def test_a_search_shows_it_as_unknown(later: Scene) -> None:
    document = payment_document(await later.books.ask(payment, SUPERVISOR, later.place))
    assert schemas.Payment.model_validate_json(json.dumps(document)).status == "unknown"
    assert "Do not send the payment again" in document["advice"]


async def test_statements_continue(later: Scene) -> None:
    page = await later.books.ask(
        history, SUPERVISOR, later.bob.account, PaymentQuery(newest_first=False)
    )

    async def lines():
        yield page.lines

    head = StatementHead(later.bob.account, 1, page.as_of.height, (), page.as_of)
    status = [column.name for column in COLUMNS].index("status")
    statuses = [row[status] async for rows in statement_rows(head, lines()) for row in rows]
    assert [each for each in statuses if each != "unknown"] == ["settled", "settled"]


async def test_the_fraud_service_skips_it(later: Scene) -> None:
    read = await later.books.ask(payments_after, BEFORE_ALL, 100)
    assert [each.amount_minor for each in read.payments] == [FIRST, THIRD]
    assert read.is_level


async def test_web3_has_neither_an_event_nor_a_failed_receipt_for_it(later: Scene) -> None:
    def read(look: Any) -> tuple[list[int], Sequence[object]]:
        reads = LedgerReads(look, SUPERVISOR, DigestCache())
        logs = reads.transfers(WantedLogs(1, reads.height, None, None, None))
        return [each.amount_minor for each in logs], reads.payments_in(later.place.height)

    assert await later.books.ask(read) == ([100_00, FIRST, THIRD], [])


async def test_the_camt054_notifier_skips_it(later: Scene) -> None:
    files: list[ReportFile] = []

    class Outbox:
        async def position(self) -> Place:
            return START

        async def put(self, more: Sequence[ReportFile], _: Place) -> None:
            files.extend(more)

    assert await Notifier(later.reporter, Outbox()).step()
    assert [page_of(each).moved for each in files] == [[FIRST], [THIRD]]


async def test_a_camt_report_omits_it_and_states_the_ledgers_balance(later: Scene) -> None:
    (page,) = map(page_of, await later.report())
    assert page.moved == [FIRST, THIRD]
    assert page.balances["ITBD"] == FIRST + SECOND + THIRD


async def test_no_other_difference_in_a_camt_report_is_tolerated(scene: Scene) -> None:
    await scene.rewrite("payments", amount_minor=7)
    with pytest.raises(InvariantError):
        await scene.report()


async def test_unknown_reasons_and_findings_are_omitted(scene: Scene) -> None:
    findings = [[400, 1, 2, 5, 4, 0], [1, 1, 9, 5, 4, 0], [4, 1, 3, 5, 4, 0], [1, 1, 0, 1, 1, 1, 1]]
    await scene.rewrite(status=2, reason=60_000, findings=msgspec.msgpack.encode(findings))
    for entries in (await relayed(scene), await streamed(scene, scene.alice.account)):
        (entry,) = [each for each in entries if each["place"] == str(scene.place)]
        assert (entry["status"], entry["reason"]) == ("rejected", None)
        assert [each["rule"] for each in entry["findings"]] == ["R04"]
