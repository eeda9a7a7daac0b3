"""Findings on incoming payments reach the payee's bank and the supervisor, and nobody else."""

from collections.abc import Iterator
from functools import cache

import msgspec
import pytest

from tallystick.contracts.aml.rule_outcome import REPORT
from tallystick.network.proofs.incoming_findings import INCOMING_HEAD, INCOMING_HEAD_KEY
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.transactions import NO_ACCOUNT
from tallystick.network.wire.transactions.controls import LimitSet
from tallystick.node.core.sync import block_ranges
from tallystick.node.core.sync.ledger_reader import LedgerReader
from tallystick.services.books.api.control_schemas import IncomingFindings
from tallystick.services.books.queries.incoming_findings import incoming_findings
from tallystick.services.books.queries.versions import ControlQuery
from tallystick.services.books.shard import record_shard
from tallystick.services.books.sync.incoming_collector import RETRY_MS, IncomingCollector
from tallystick.services.books.sync.node_client import NoAnswer
from tallystick.services.books.visibility import Viewer
from tests.books.ledgers import ALDER, BIRCH, CEDAR, filled_books
from tests.books.settlement import SettlementTown
from tests.books.visitor import PagesStage, Visitor
from tests.ledger_actions import row

SUPERVISOR = Viewer("supervisor", everything=True)
AT_BIRCH, AT_CEDAR = 23, 1


@cache
def reported() -> SettlementTown:
    """Return a network in which Alice has paid the shop 23 times, and Carol once, above 10 USD."""
    made = SettlementTown()
    town, alice = made.town, made.alice
    for level in range(2, 5):
        town.raise_level(level)
    rows = row("received_amount", 10_00, action=REPORT), row("received_amount", 900_00)
    limits = LimitSet("USD", 2, NO_ACCOUNT, rows, ZERO)
    town.seal(town.issues(alice, 4_000_00), *(made.policy(each, limits) for each in (BIRCH, CEDAR)))
    threshold = LimitSet("USD", 2, NO_ACCOUNT, (row("sent_amount", 76_99, action=REPORT),), ZERO)
    town.seal(made.policy(ALDER, threshold))
    town.seal(
        town.pays(alice, made.carol, 33_00),
        *(town.pays(alice, made.shop, 11_00 + at) for at in range(21)),
    )
    town.seal(town.pays(alice, made.shop, 1_00))
    made.seal("!refused", town.pays(alice, made.shop, 901_00))
    made.seal("last", town.pays(alice, made.shop, 77_00))
    return made


class Nodes:
    """Serves the log from the test ledger. Each node behaves as its name says."""

    def __init__(self, *names: str) -> None:
        self.names, self._reader = names, LedgerReader(reported().town.ledger)

    async def incoming_head(self):
        return INCOMING_HEAD.decode(self._reader.record(INCOMING_HEAD_KEY)), self._reader.height

    async def incoming_batches(self, name, height, after):
        if name == "pruned" and height < self._reader.height:
            raise NoAnswer("pruned")
        batches = msgspec.msgpack.decode(self._reader.incoming_batches(height, after))
        return {
            "honest": batches,
            "pruned": batches[:1],
            "omits": batches[:1] + batches[2:] if len(batches) > 2 else batches[1:],
            "alters": [each[:-1] + b"\x01" for each in batches],
        }[name]


async def listed(books, viewer=SUPERVISOR):
    return await books.ask(incoming_findings, viewer, ControlQuery())


def test_a_node_serves_the_log_in_bounded_parts(monkeypatch):
    reader = LedgerReader(reported().town.ledger)
    assert len(msgspec.msgpack.decode(reader.incoming_batches(reader.height, 0))) == 3
    monkeypatch.setattr(block_ranges, "RUN_BLOCKS", 2)
    assert len(msgspec.msgpack.decode(reader.incoming_batches(reader.height, 0))) == 2
    for height in (0, 1, reader.height + 1, 2**63 - 1):
        with pytest.raises(Refused, match="no findings"):
            reader.incoming_batches(height, 0)


@pytest.mark.control("AML reports", "no report on an incoming payment can be withheld unnoticed")
async def test_what_nodes_withhold_or_alter_is_reported_and_fetched_later(database):
    books, now_ms = await filled_books(database, reported().town), 0
    nodes = Nodes("alters", "omits", "pruned")
    collector = IncomingCollector(database, nodes, lambda: now_ms)
    for has_gap in (False, True):
        await collector.round()
        page, now_ms = await listed(books), now_ms + RETRY_MS
        assert (len(page.lines), page.complete_through, page.has_gap) == (1, 0, has_gap)
    nodes.names += ("honest",)
    for each in (collector, IncomingCollector(database, nodes)):
        await each.round()
        page = await listed(books)
        assert (len(page.lines), page.has_gap) == (AT_BIRCH + AT_CEDAR, False)
        assert page.complete_through == page.as_of.height


async def test_a_shard_stores_the_findings_of_its_current_banks(database):
    books = await filled_books(database, reported().town)
    for banks, count in (({CEDAR}, AT_CEDAR), ({BIRCH, CEDAR}, 24), ({BIRCH}, AT_BIRCH)):
        await database.write(record_shard, 1, frozenset(banks))
        await IncomingCollector(database, Nodes("honest")).round()
        assert len((await listed(books)).lines) == count


@pytest.fixture(scope="module")
def stage(tmp_path_factory) -> Iterator[PagesStage]:
    with PagesStage(tmp_path_factory.mktemp("incoming"), reported().town) as running:
        running.run(IncomingCollector(running.database, Nodes("honest")).round())
        yield running


def test_the_payees_bank_pages_through_every_finding(stage):
    made, found, cursor = reported(), [], ""
    while cursor is not None:
        path = f"/v1/incoming-findings?limit=10{cursor and f'&before={cursor}'}"
        page = IncomingFindings(**stage.get(path, stage.bank(made.shop)).document)
        found, cursor = found + page.findings, page.next
    assert [int(each.amount_minor) for each in found] == [77_00, 901_00, *range(11_20, 10_99, -1)]
    assert [(each.finding.decision, each.place) for each in found[:2]] == [
        ("REPORT", str(made.places["last"])),
        ("REJECT", None),
    ]
    at_cedar = stage.get(f"/v1/incoming-findings?bank={CEDAR}", stage.supervisor).document
    assert [each["account"] for each in at_cedar["findings"]] == [made.carol.account.hex()]


@pytest.mark.control("AML tipping off", "the payer's side never sees a payee's findings")
def test_only_the_payees_bank_and_the_supervisor_see_findings(stage):
    made, shop = reported(), reported().shop.account.hex()
    text = "amount received in one payment is 77.00 USD"
    pages = "/compliance", "/compliance/incoming", f"/accounts/{shop}/controls"
    pages += (f"/compliance/incoming?account={shop}",)
    for token in (stage.bank(made.shop), stage.supervisor):
        visitor = Visitor(stage).signed_in(token)
        assert [path for path in pages if text not in visitor.open(path).text] == []
    outsiders = stage.token("read:own compliance", ALDER), stage.customer(made.alice, made.shop)
    for token in outsiders:
        visitor = Visitor(stage).signed_in(token)
        for path in (*pages, f"/payments/{made.places['last']}"):
            assert "amount received" not in visitor.open(path).text
        for query in ("", f"?bank={BIRCH}", f"?account={shop}"):
            reply = stage.get(f"/v1/incoming-findings{query}", token)
            assert reply.status == 403 or reply.document["findings"] == []


def test_a_threshold_report_is_listed_for_the_payers_bank_and_the_supervisor(stage):
    made, text = reported(), "amount sent in one payment is 77.00 USD"
    tokens = stage.bank(made.alice), stage.supervisor, stage.bank(made.shop)
    pages = [
        Visitor(stage).signed_in(each).open("/compliance/reports").text
        for each in (*tokens, stage.customer(made.alice))
    ]
    assert [text in each for each in pages] == [True, True, False, False]
    assert "33.00" not in pages[0]
