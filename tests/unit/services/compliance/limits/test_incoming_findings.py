"""Findings on incoming payments reach the payee's bank and the supervisor, and nobody else."""

from collections.abc import Iterator

import msgspec
import pytest

from tallystick.network.proofs.incoming_findings import INCOMING_HEAD, INCOMING_HEAD_KEY
from tallystick.network.wire.errors import Refused
from tallystick.node.core.sync import block_ranges
from tallystick.node.core.sync.ledger_reader import LedgerReader
from tallystick.services.books.api.struct_models import derive_model
from tallystick.services.books.compliance.controls import documents as control_documents
from tallystick.services.books.sync.incoming_collector import RETRY_MS, IncomingCollector
from tallystick.services.books.sync.node_client import NodeRequestError
from tallystick.services.compliance.limits.incoming_findings import list_incoming_findings
from tallystick.services.database.queries.versions import ControlQuery
from tallystick.services.database.shard import record_shard
from tallystick.services.database.visibility import Viewer
from tests.books.ledgers import ALDER, BIRCH, CEDAR, load_books
from tests.books.page_client import PageClient, PagesHarness
from tests.unit.services.books.reported_payments import AT_BIRCH, AT_CEDAR, ledger_with_reports

IncomingFindings = derive_model(control_documents.IncomingFindings)

SUPERVISOR = Viewer("supervisor", everything=True)


class FakeLogNodes:
    """Serves the log from the test ledger. Each node behaves as its name says."""

    def __init__(self, *names: str) -> None:
        self.names, self._reader = names, LedgerReader(ledger_with_reports().fake_ledger.ledger)

    async def fetch_incoming_head(self):
        return INCOMING_HEAD.decode(self._reader.record(INCOMING_HEAD_KEY)), self._reader.height

    async def incoming_batches(self, name, height, after):
        if name == "pruned" and height < self._reader.height:
            raise NodeRequestError("pruned")
        batches = msgspec.msgpack.decode(self._reader.incoming_batches(height, after))
        return {
            "honest": batches,
            "pruned": batches[:1],
            "omits": batches[:1] + batches[2:] if len(batches) > 2 else batches[1:],
            "alters": [batch[:-1] + b"\x01" for batch in batches],
        }[name]


async def list_findings(books, viewer=SUPERVISOR):
    return await books.run_query(list_incoming_findings, viewer, ControlQuery())


def test_node_serves_findings_log_in_pages_of_limited_size(monkeypatch):
    reader = LedgerReader(ledger_with_reports().fake_ledger.ledger)
    assert len(msgspec.msgpack.decode(reader.incoming_batches(reader.height, 0))) == 3
    monkeypatch.setattr(block_ranges, "RANGE_BLOCKS_MAX", 2)
    assert len(msgspec.msgpack.decode(reader.incoming_batches(reader.height, 0))) == 2
    for height in (0, 1, reader.height + 1, 2**63 - 1):
        with pytest.raises(Refused, match="no findings"):
            reader.incoming_batches(height, 0)


@pytest.mark.control("AML reports", "no report on an incoming payment can be withheld unnoticed")
async def test_withheld_or_altered_batches_are_flagged_and_refetched(database):
    books, now_ms = await load_books(database, ledger_with_reports().fake_ledger), 0
    nodes = FakeLogNodes("alters", "omits", "pruned")
    collector = IncomingCollector(database, nodes, lambda: now_ms)
    for has_gap in (False, True):
        await collector.collect_once()
        page, now_ms = await list_findings(books), now_ms + RETRY_MS
        assert (len(page.lines), page.complete_through, page.has_gap) == (1, 0, has_gap)
    nodes.names += ("honest",)
    for instance in (collector, IncomingCollector(database, nodes)):
        await instance.collect_once()
        page = await list_findings(books)
        assert (len(page.lines), page.has_gap) == (AT_BIRCH + AT_CEDAR, False)
        assert page.complete_through == page.as_of.height


async def test_shard_stores_findings_of_current_banks(database):
    books = await load_books(database, ledger_with_reports().fake_ledger)
    for banks, count in (({CEDAR}, AT_CEDAR), ({BIRCH, CEDAR}, 24), ({BIRCH}, AT_BIRCH)):
        await database.write(record_shard, 1, frozenset(banks))
        await IncomingCollector(database, FakeLogNodes("honest")).collect_once()
        assert len((await list_findings(books)).lines) == count


@pytest.fixture(scope="module")
def harness(tmp_path_factory) -> Iterator[PagesHarness]:
    with PagesHarness(
        tmp_path_factory.mktemp("incoming"), ledger_with_reports().fake_ledger
    ) as harness:
        harness.run(IncomingCollector(harness.database, FakeLogNodes("honest")).collect_once())
        yield harness


def test_payee_bank_paginates_all_findings(harness):
    scenario, findings, cursor = ledger_with_reports(), [], ""
    while cursor is not None:
        path = f"/v1/incoming-findings?limit=10{cursor and f'&before={cursor}'}"
        page = IncomingFindings(**harness.get(path, harness.bank(scenario.shop)).document)
        findings, cursor = findings + page.findings, page.next
    assert [int(finding.amount_minor) for finding in findings] == [
        77_00,
        901_00,
        *range(11_20, 10_99, -1),
    ]
    assert [(finding.finding.decision, finding.place) for finding in findings[:2]] == [
        ("REPORT", str(scenario.places["last"])),
        ("REJECT", None),
    ]
    at_cedar = harness.get(f"/v1/incoming-findings?bank={CEDAR}", harness.supervisor).document
    assert [finding["account"] for finding in at_cedar["findings"]] == [
        scenario.carol.account.hex()
    ]


@pytest.mark.control("AML tipping off", "the payer's side never sees a payee's findings")
def test_only_payee_bank_and_supervisor_see_findings(harness):
    scenario, shop = ledger_with_reports(), ledger_with_reports().shop.account.hex()
    text = "amount received in one payment is 77.00 USD"
    pages = "/compliance", "/compliance/incoming", f"/accounts/{shop}/controls"
    pages += (f"/compliance/incoming?account={shop}",)
    for token in (harness.bank(scenario.shop), harness.supervisor):
        page_client = PageClient(harness).sign_in(token)
        assert [path for path in pages if text not in page_client.open(path).text] == []
    outsiders = (
        harness.token("read:own compliance", ALDER),
        harness.customer(scenario.alice, scenario.shop),
    )
    for token in outsiders:
        page_client = PageClient(harness).sign_in(token)
        for path in (*pages, f"/payments/{scenario.places['last']}"):
            assert "amount received" not in page_client.open(path).text
        for query in ("", f"?bank={BIRCH}", f"?account={shop}"):
            reply = harness.get(f"/v1/incoming-findings{query}", token)
            assert reply.status == 403 or reply.document["findings"] == []


def test_threshold_report_is_shown_to_payer_bank_and_supervisor(harness):
    scenario, text = ledger_with_reports(), "amount sent in one payment is 77.00 USD"
    tokens = harness.bank(scenario.alice), harness.supervisor, harness.bank(scenario.shop)
    pages = [
        PageClient(harness).sign_in(token).open("/compliance/reports").text
        for token in (*tokens, harness.customer(scenario.alice))
    ]
    assert [text in page for page in pages] == [True, True, False, False]
    assert "33.00" not in pages[0]
