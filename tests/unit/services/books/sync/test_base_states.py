"""Books that start from a base state, or cross a gap, agree with books that have every block."""

import re
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
from sqlalchemy import select

from tallystick.network.proofs.base_state import HEIGHT_KEY
from tallystick.network.proofs.receipts import OUTCOME, Status
from tallystick.network.proofs.verifier import ACCOUNT_KEY_PREFIX
from tallystick.network.wire.errors import OperationalError, Refused
from tallystick.node.maintenance.replay.block_export import export_blocks
from tallystick.node.maintenance.replay.history import History
from tallystick.services.books.app.pages import PAGES
from tallystick.services.books.database.cursor import INDEX_MAX, LedgerPosition
from tallystick.services.books.database.visibility import Viewer
from tallystick.services.books.index.block_store.block_ranges import store_ranges
from tallystick.services.books.index.projection.block_writer import BlockWriter
from tallystick.services.books.index.rebuild import rebuild_tables
from tallystick.services.books.queries.gaps import stop_before_gap
from tallystick.services.books.sync.exported_blocks import ExportedBlocks
from tallystick.services.books.sync.node_history import NodeHistory
from tallystick.services.books.sync.node_selection import NodeSelector
from tallystick.services.fraud.payment_source import fetch_payments_after
from tallystick.services.iso.payment.payment_lookup import describe_gap, find_outcome_for_used_id
from tests.books.base_states import PrunedNetwork, record_scenario
from tests.books.ledgers import ALDER
from tests.books.page_client import PageClient, PagesHarness

UNUSED_ID = bytes(range(32))
UNKNOWN = {"incomplete", "time_ms"}
CARRIED_POSITION = re.compile(r"\d+-52\d{4}")
FORMS = pytest.mark.parametrize("bank", [None, ALDER], ids=["blocks", "feed"])


class EmptyBooks(PagesHarness):
    def index_new_blocks(self) -> None:
        """Leave indexing to the test's follower."""


@contextmanager
def start_books(
    folder: Path, height: int, bank: int | None = None, before: int = 0, url: str = ""
) -> Iterator[tuple[PagesHarness, PrunedNetwork]]:
    """Start books that have at least `before` blocks when the nodes prune up to `height`."""
    banks = (str(bank),) if bank else ()
    with EmptyBooks(folder, record_scenario()[0].fake_ledger, url=url, banks=banks) as books:
        if before:
            books.run(index_first_blocks(PrunedNetwork(books.books, 1, bank), before))
        network = PrunedNetwork(books.books, height, bank)
        books.run(network.follow())
        yield books, network


async def index_first_blocks(network: PrunedNetwork, last: int) -> None:
    selector, database = NodeSelector(network.nodes), network.books.database
    history = NodeHistory(network.books.genesis, selector, network._create_feed(selector))
    ranges = await history.fetch_ranges(1, last, ())
    blocks = [block for block_range in ranges for block in block_range.blocks][:last]
    await database.write(BlockWriter().write, blocks)
    await database.write(store_ranges, ranges)


@pytest.fixture(autouse=True)
def short_ranges(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("tallystick.node.core.sync.block_ranges.RANGE_BLOCKS_MAX", 4)
    monkeypatch.setattr("tallystick.node.core.sync.feed_builder.PAGE_BLOCKS", 4)


@pytest.fixture(scope="module")
def complete(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[int | None, PagesHarness]]:
    ledger, make_folder = record_scenario()[0].fake_ledger, tmp_path_factory.mktemp
    with (
        PagesHarness(make_folder("full"), ledger) as full,
        PagesHarness(make_folder("feed"), ledger, banks=(str(ALDER),), feed=True) as feed,
    ):
        yield {None: full, ALDER: feed}


def query(books: PagesHarness, function: Any, *arguments: Any) -> Any:
    return books.run(books.books.run_query(function, *arguments))


def get_height(name: str) -> int:
    return record_scenario()[0].places[name].height


def read_views(books: PagesHarness, bank: int | None, after: int) -> dict[str, Any]:
    """Return the current state, and everything that happened after a block."""
    token = books.token("read:own", bank) if bank else books.supervisor
    cursor = f"order=oldest&limit=100&after={LedgerPosition(after, INDEX_MAX)}"
    changed = record_scenario()[0].fake_ledger.changed
    accounts = {
        id_.hex() for block in changed for id_ in block if bank in (None, block[id_].participant)
    }
    paths = [f"/v1/payments?{cursor}", f"/v1/queue?asset=USD&bank={ALDER}"]
    for account in sorted(accounts):
        paths += [f"/v1/accounts/{account}/{end}" for end in ("balances", f"history?{cursor}")]
    views = {}
    for path in paths:
        reply = books.get(path, token)
        assert reply.status == 200, (path, reply.body)
        views[path] = reply.document
    return views


def find_differences(own: Any, other: Any, path: str = "") -> Iterator[str]:
    """Compare two documents, apart from what books cannot know about the blocks that they lack."""
    if isinstance(own, list) and isinstance(other, list) and len(own) == len(other):
        own, other = dict(enumerate(own)), dict(enumerate(other))
    if isinstance(own, dict) and isinstance(other, dict):
        for key in (own.keys() | other.keys()) - UNKNOWN:
            yield from find_differences(own.get(key), other.get(key), f"{path}.{key}")
    elif own != other and not (isinstance(own, str) and CARRIED_POSITION.fullmatch(own)):
        yield f"{path[-50:]}: {own} != {other}"


@FORMS
@pytest.mark.parametrize(("event", "before"), [("captured", 0), ("frozen", 8)])
def test_books_agree_after_a_base_state(complete, tmp_path, bank, before, event) -> None:
    height = get_height(event) - (event != "frozen")
    with start_books(tmp_path, height, bank, before) as (books, _):
        views = read_views(books, bank, height)
        differences = list(find_differences(views, read_views(complete[bank], bank, height)))
        assert not differences, "\n".join(differences)


@FORMS
def test_rebuild_uses_the_base_state_and_no_page_fails(tmp_path: Path, bank: int | None) -> None:
    with start_books(tmp_path, get_height("captured") - 1, bank, 8) as (books, _):
        views = read_views(books, bank, 0)
        books.run(rebuild_tables(books.database, books.books.genesis, lambda *_: None, 0))
        assert read_views(books, bank, 0) == views
        visitor = PageClient(books).sign_in(books.token("read:own submit compliance", ALDER))
        cookie = {"Cookie": "; ".join(map("=".join, visitor.cookies.items()))}
        paths = {p.path for p in PAGES if p.method == "GET" and re.fullmatch("[a-z/-]+", p.path)}
        for path in ("/payments", "/waiting"):
            paths |= set(re.findall(r'href="(/(?:pay|acc|wait)[^"?#]*)"', visitor.open(path).html))
        assert {path for path in paths if books.get(path, None, cookie).status == 500} == set()


def read_tables(snapshot: Any) -> dict[str, list[str]]:
    return {
        re.sub(r"\d+", "", table.name): sorted(
            map(repr, snapshot.connection.execute(select(table)))
        )
        for table in snapshot.tables.payments.metadata.tables.values()
    }


@FORMS
def test_filled_gap_equals_no_gap(complete, tmp_path, url, bank) -> None:
    with start_books(tmp_path, get_height("seized"), bank, 0 if bank else 8, url) as (
        books,
        network,
    ):
        for first in (get_height("captured"), 1):
            assert query(books, lambda snapshot: snapshot.gaps)
            network.restore_archives(first)
            books.run(network.create_filler().fill_gaps(0))
        assert not query(books, lambda snapshot: snapshot.gaps)
        assert read_views(books, bank, 0) == read_views(complete[bank], bank, 0)


def test_export_fills_a_gap(complete, tmp_path: Path) -> None:
    height, path = get_height("seized"), tmp_path / "blocks"
    with start_books(tmp_path, height, None, 8) as (books, network):
        history = History(network.fake_ledger.genesis)
        history.add_ledger("node", network.fake_ledger.ledger.store)
        with path.open("w+b") as file:
            assert export_blocks(history, 9, height, file) == height
            books.run(network.create_filler([ExportedBlocks(file, ())]).fill_gaps(0))
        assert query(books, read_tables) == query(complete[None], read_tables)


def drop_an_account(rows: list) -> list:
    account = ACCOUNT_KEY_PREFIX + record_scenario()[0].alice.account
    return [row for row in rows if row[0] != account]


def claim_another_height(rows: list) -> list:
    return [(k, (9).to_bytes(8, "big") if k == HEIGHT_KEY else v, salt) for k, v, salt in rows]


@pytest.mark.parametrize(
    ("bank", "lie"),
    [
        (None, drop_an_account),
        (None, claim_another_height),
        (None, lambda rows: [*rows, rows[0]]),
        (ALDER, drop_an_account),
    ],
)
def test_false_base_state_is_refused(tmp_path: Path, bank: int | None, lie: Any) -> None:
    banks = (str(bank),) if bank else ()
    with EmptyBooks(tmp_path, record_scenario()[0].fake_ledger, banks=banks) as books:
        network = PrunedNetwork(books.books, get_height("seized"), bank)
        network.restore_archives(1)
        liar, honest = network.names[0], network.names[1:]
        network.lies, network.names = {liar: lie}, [liar, *honest[: bool(bank)]]
        with pytest.raises(OperationalError, match="cannot download a base state"):
            books.run(network.create_filler().continue_from_base(network))
        network.names = [liar, *honest]
        books.run(network.create_filler().continue_from_base(network))
        alice = record_scenario()[0].alice
        path = f"/v1/accounts/{alice.account.hex()}/balances"
        assert books.get(path, books.bank(alice)).status == 200


@FORMS
def test_id_is_unused_only_if_no_gap_can_hide_it(tmp_path: Path, bank: int | None) -> None:
    scenario, height = record_scenario()[0], get_height("seized")
    old, new = scenario.alice, scenario.people[-2]
    blocks = scenario.fake_ledger.blocks[height - 2 : 20 : -1]
    outcomes = (OUTCOME.decode(leaf) for block in blocks for leaf in block.outcomes)
    hidden = next(o for o in outcomes if (o.account, o.status) == (old.account, Status.SETTLED))
    with start_books(tmp_path, height, bank, 8) as (books, network):

        def look_up(holder: Any, id_: bytes) -> set[int]:
            paths = (
                f"/v1/{r}/{holder.account.hex()}/{id_.hex()}" for r in ("receipts", "payments")
            )
            return {books.get(path, books.bank(holder)).status for path in paths}

        assert look_up(new, UNUSED_ID) == {404}
        assert look_up(old, UNUSED_ID) == look_up(old, hidden.id) == {503}
        with pytest.raises(Refused, match="incomplete"):
            query(books, find_outcome_for_used_id, old.account, UNUSED_ID)
        assert "incomplete" in query(books, describe_gap, ALDER)

        network.restore_archives(hidden.height)
        filler = network.create_filler()
        books.run(filler.accept_gaps(books.run(filler.store_missing_blocks()), "test"))
        assert look_up(old, UNUSED_ID) == {404}
        assert look_up(old, hidden.id) <= {200, 503}
        assert not query(books, describe_gap, ALDER)


def test_readers_do_not_pass_a_gap(tmp_path: Path) -> None:
    with start_books(tmp_path, get_height("seized"), None, 8) as (books, _):
        alice = record_scenario()[0].alice
        path = f"/v1/accounts/{alice.account.hex()}"
        statement = books.get(f"{path}/statement?period=2026&asset=USD", books.bank(alice))
        assert (statement.status, b"incomplete" in statement.body) == (503, True), statement.body
        assert books.get(f"{path}/history", books.bank(alice)).document["incomplete"]
        assert query(books, fetch_payments_after, 0, 10).is_incomplete
        viewer, end = Viewer("test", participant=ALDER), LedgerPosition(8, INDEX_MAX)
        with pytest.raises(Refused, match="incomplete"):
            query(books, stop_before_gap, viewer, end)
