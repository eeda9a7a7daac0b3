"""Checks the plan of every query's statements: none does a full scan of a large table, in either
database.
"""

import json
import re
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from sqlalchemy import Connection, event, select, text

from tallystick.network.proofs.receipts import Status
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.books import queries
from tallystick.services.books.cursor import Place
from tallystick.services.books.markers import Markers
from tallystick.services.books.queries import PaymentQuery
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.visibility import Viewer
from tests.books.ledgers import ALDER, BIRCH, START_MS, Everyday, Town, everyday
from tests.unit.services.books.queries.conftest import Ask

LARGE = ("payments", "entries", "blocks", "records", "accounts", "references", "tiers")
"""Tables that grow with every payment, block or customer."""

DAY_MS = 86_400_000
STORY: Everyday = everyday()
ALICE, BOB = STORY.alice.account, STORY.bob.account
SUPERVISOR = Viewer("supervisor", everything=True)
BANK = Viewer("a bank", participant=ALDER)
CUSTOMER = Viewer("a customer", accounts=frozenset({ALICE}))


def town() -> Town:
    return STORY.town


WANTED = {
    "newest": PaymentQuery(),
    "oldest": PaymentQuery(newest_first=False),
    "behind a place": PaymentQuery(after=Place(3, 1), newest_first=False),
    "before a place": PaymentQuery(before=Place(8, 1)),
    "asset": PaymentQuery(asset="EUR"),
    "account": PaymentQuery(other=BOB),
    "bank": PaymentQuery(other=BIRCH),
    "amount": PaymentQuery(amount_min=5, amount_max=7_00),
    "time": PaymentQuery(from_ms=START_MS, to_ms=START_MS + DAY_MS),
    "settled": PaymentQuery(status=Status.SETTLED),
    "rejected": PaymentQuery(status=Status.REJECTED),
    "issues": PaymentQuery(issues=True),
    "issues of an asset": PaymentQuery(issues=True, asset="EUR"),
    "reason": PaymentQuery(reason=RejectReason.ROLLING_TOTAL),
    "id": PaymentQuery(id=b"\x07" * 32),
    "UETR": PaymentQuery(id="3f2c8a14-7d5b-4c1e-9a60-5b8e2f7c9d01"),
    "no markers": PaymentQuery(status=Status.REJECTED, markers=Markers.REJECTIONS),
}
"""Every kind of page query."""


def questions() -> Iterator[tuple[str, Callable[..., Any], tuple[Any, ...]]]:
    """Yield (name, function, arguments) for every query."""
    until_ms = START_MS + 2 * DAY_MS
    for viewer in (SUPERVISOR, BANK, CUSTOMER):
        who = viewer.name
        for name, wanted in WANTED.items():
            yield f"payments for {who}: {name}", queries.payments, (viewer, wanted)
            yield f"entries for {who}: {name}", queries.entries, (viewer, wanted)
            yield f"history for {who}: {name}", queries.history, (viewer, ALICE, wanted)
        yield f"balances for {who}", queries.balances, (viewer, ALICE)
        yield f"balances then for {who}", queries.balances, (viewer, ALICE, 7)
        yield f"statement for {who}", queries.statement, (viewer, ALICE, 2, 9)
        yield f"curve for {who}", queries.curve, (viewer, ALICE, "USD", START_MS, until_ms)
        yield (
            f"payment by place for {who}",
            queries.payment,
            (viewer, Place(*STORY.places["SETTLED"])),
        )
        yield f"usage for {who}", queries.usage, (viewer, ALICE)
        if viewer is not CUSTOMER:  # customers cannot see limits
            yield f"near limits for {who}", queries.near_limits, (viewer,)
            yield f"positions for {who}", queries.positions, (viewer,)
        yield f"flows for {who}", queries.flows, (viewer, START_MS, until_ms)
        yield (
            f"accounts for {who}",
            queries.accounts_with_balances,
            (viewer, queries.AccountQuery()),
        )
        yield (
            f"decisions for {who}",
            queries.governance_changes_page,
            (viewer, queries.ChangeQuery()),
        )
        yield f"refusals for {who}", queries.rejection_counts, (viewer, START_MS, until_ms)
        yield f"throughput for {who}", queries.throughput, (viewer, "USD", START_MS, until_ms)
    richest = queries.AccountQuery(bank=ALDER, asset="USD")
    yield "a bank's largest accounts", queries.accounts_with_balances, (BANK, richest)
    tiers = queries.ChangeQuery(account=ALICE)
    yield "changes of a tier", queries.governance_changes_page, (BANK, tiers)
    yield "supplies", queries.supplies, (SUPERVISOR, START_MS)
    yield "members", queries.members, (SUPERVISOR,)
    yield "touched", queries.affected_accounts, (Place(3, 0),)
    yield "height at a time", queries.height_at, (START_MS + DAY_MS,)


QUESTIONS = {name: (work, arguments) for name, work, arguments in questions()}


@pytest.mark.parametrize("name", QUESTIONS)
def test_no_large_table_is_read_from_end_to_end(ask: Ask, name: str) -> None:
    work, arguments = QUESTIONS[name]
    assert ask(whole_reads, work, arguments) == []


def test_a_whole_read_would_be_noticed(ask: Ask) -> None:
    def large_payments(look: ReadSnapshot) -> None:
        rows = look.tables.payments
        look.connection.execute(select(rows).where(rows.c.amount_minor > 5).limit(1))

    assert ask(whole_reads, large_payments, ())


def whole_reads(
    look: ReadSnapshot, work: Callable[..., Any], arguments: tuple[Any, ...]
) -> list[str]:
    """Return the plan steps in which the query's statements scan an entire large table."""
    connection, said = look.connection, []

    def hear(_: Any, __: Any, statement: str, parameters: Any, *___: Any) -> None:
        said.append((statement, parameters))

    event.listen(connection, "before_cursor_execute", hear)
    work(look, *arguments)
    event.remove(connection, "before_cursor_execute", hear)
    assert said
    explain = _sqlite if connection.dialect.name == "sqlite" else _postgres
    large = re.compile(rf"\b({'|'.join(LARGE)})(_{look.tables.generation})?\b")
    return [f"{plan}\n{statement}" for statement, parameters in said for plan in explain(connection, statement, parameters, large)]  # fmt: skip


def _sqlite(
    connection: Connection, statement: str, parameters: Any, large: re.Pattern[str]
) -> Iterator[str]:
    for *_, step in connection.exec_driver_sql(f"EXPLAIN QUERY PLAN {statement}", parameters):
        if step.startswith("SCAN") and large.search(step):
            yield step


def _postgres(
    connection: Connection, statement: str, parameters: Any, large: re.Pattern[str]
) -> Iterator[str]:
    """Yield PostgreSQL's full scans. Sequential scans are disabled because the planner would prefer
    them for small tables.
    """
    connection.execute(text("SET LOCAL enable_seqscan = off"))
    plan = connection.exec_driver_sql(f"EXPLAIN (FORMAT JSON) {statement}", parameters).scalar_one()
    steps = [(json.loads(plan) if isinstance(plan, str) else plan)[0]["Plan"]]
    while steps:
        step = steps.pop()
        below = step.get("Plans", ())
        if step["Node Type"] == "Limit":  # reads only the first rows of an index, as for min()
            below = [each for each in below if "Scan" not in each["Node Type"] or "Filter" in each]
        steps += below
        reads = "Scan" in step["Node Type"] and large.search(step.get("Relation Name", ""))
        if reads and not {"Index Cond", "Recheck Cond", "TID Cond"} & step.keys():
            yield f"{step['Node Type']} on {step['Relation Name']}: {step.get('Filter')}"
