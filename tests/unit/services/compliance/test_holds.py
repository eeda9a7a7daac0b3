"""Queries for held payments: what awaits review, who decided what, and who may see it."""

from dataclasses import replace

import pytest

from tallystick.network.proofs.receipts import Status
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.compliance import holds as hold_queries
from tallystick.services.compliance.holds import list_ended_holds, query_held_payments
from tallystick.services.database.queries.account_history import history
from tallystick.services.database.queries.account_lookup import get_limit_usage
from tallystick.services.database.queries.filters import PaymentQuery
from tallystick.services.database.queries.name_lookup import require_readable_account
from tallystick.services.database.queries.payments import list_entries
from tallystick.services.database.queries.periods import snapshot_as_of
from tallystick.services.database.queries.statements import compute_turnover, fetch_statement_totals
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.view_models import Case
from tallystick.services.database.visibility import Viewer
from tallystick.services.sql.connections import Database
from tests.books.held_payment_scenario import build_held_payment_scenario
from tests.books.ledgers import ALDER, BIRCH, CAP_MINOR, load_books
from tests.books.statement_scenario import build_statement_scenario

OFFICER = Viewer("officer", participant=ALDER)


async def test_open_and_decided_holds_are_listed(
    database: Database,
) -> None:
    scenario = build_held_payment_scenario()
    books = await load_books(database, scenario.fake_ledger)
    (case,) = (await books.run_query(query_held_payments, OFFICER)).cases
    assert case.digest == scenario.began["waits"].digest
    assert (case.payment.status, case.ended, case.decisions) == (Status.HELD, None, ())
    assert [finding.rule for finding in case.payment.findings] == [1, 2, 4]
    decided_page = await books.run_query(
        list_ended_holds, OFFICER, 1, len(scenario.fake_ledger.blocks)
    )
    assert [
        (
            ended_case.ended.status if ended_case.ended else None,
            [decision.officer.account for decision in ended_case.decisions],
        )
        for ended_case in decided_page.cases
    ] == [
        (Status.SETTLED, [scenario.officer.account]),
        (Status.REJECTED, [scenario.officer.account]),
        (Status.REJECTED, [scenario.alice.account]),
        (Status.EXPIRED, []),
    ]


async def test_past_snapshot_shows_holds_open_at_that_time(database: Database) -> None:
    scenario = build_held_payment_scenario()
    books = await load_books(database, scenario.fake_ledger)
    height = scenario.began["released"].height
    past_ms = scenario.fake_ledger.blocks[height].header.time_ms

    def query_past_holds(snapshot: ReadSnapshot) -> tuple[Case, ...]:
        return query_held_payments(snapshot_as_of(snapshot, past_ms), OFFICER).cases

    cases = await books.run_query(query_past_holds)
    assert [case.digest for case in cases] == [
        outcome.digest for outcome in scenario.began.values()
    ]
    assert all(case.ended is None and case.decisions == () for case in cases)


async def test_history_and_entries_agree_on_held_funds(database: Database) -> None:
    """The payer is debited when the hold starts. When it ends, the money is returned or nothing
    more is debited.
    """
    scenario = build_held_payment_scenario()
    books = await load_books(database, scenario.fake_ledger)
    alice, query = scenario.alice.account, PaymentQuery(limit=200)
    alice_lines = (await books.run_query(history, OFFICER, alice, query)).lines
    all_lines = (await books.run_query(list_entries, OFFICER, query)).lines
    assert tuple(entry for entry in all_lines if entry.account == alice) == alice_lines
    for reason in {entry.reason for entry in alice_lines} - {None}:
        page = await books.run_query(history, OFFICER, alice, replace(query, reason=reason))
        assert page.lines == tuple(entry for entry in alice_lines if entry.reason is reason)
    balance = 0
    for line in reversed(alice_lines):
        balance += line.moved_minor
        assert line.balance_minor == balance


@pytest.mark.parametrize(
    ("side", "cases", "findings", "usual"),
    [
        ("supervisor", 1, True, True),
        ("payer", 1, False, False),
        ("payee's bank", 0, False, False),
        ("payee", 0, False, False),
    ],
)
async def test_hold_visibility_depends_on_viewer(
    database: Database, side: str, cases: int, findings: bool, usual: bool
) -> None:
    scenario = build_held_payment_scenario()
    books = await load_books(database, scenario.fake_ledger)
    viewer = {
        "supervisor": Viewer("a", everything=True),
        "payer": Viewer("b", participant=ALDER, accounts=frozenset({scenario.alice.account})),
        "payee's bank": Viewer("c", participant=BIRCH),
        "payee": Viewer("d", participant=BIRCH, accounts=frozenset({scenario.bob.account})),
    }[side]
    visible = (await books.run_query(query_held_payments, viewer)).cases
    assert len(visible) == cases
    for case in visible:
        assert bool(case.payment.findings) == findings
        assert (case.usual is not None) == usual
        assert case.payment.reason is RejectReason.A_PERSON_DECIDES  # the same for every rule


async def test_hold_includes_payers_usual_activity(database: Database) -> None:
    scenario = build_held_payment_scenario()
    ledger = scenario.fake_ledger
    ledger.seal(
        *(ledger.make_transfer(scenario.alice, scenario.bob, minor) for minor in (1_00, 2_00, 9_00))
    )
    ledger.seal(ledger.make_holdable_payment(scenario.alice, scenario.bob, CAP_MINOR + 9))
    books = await load_books(database, ledger)
    *_, case = (await books.run_query(query_held_payments, OFFICER)).cases
    usual = case.usual
    assert usual is not None
    # Includes the payment that a reviewer released.
    assert (usual.payments, usual.typical_minor, usual.to_this_payee) == (4, 2_00, 4)
    assert usual.largest_minor == CAP_MINOR + 1


async def test_held_and_released_payments_do_not_consume_limit(database: Database) -> None:
    scenario = build_held_payment_scenario()
    scenario.fake_ledger.seal(
        scenario.fake_ledger.make_transfer(scenario.alice, scenario.bob, 3_00)
    )
    books = await load_books(database, scenario.fake_ledger)
    (usd_usage,) = await books.run_query(get_limit_usage, OFFICER, scenario.alice.account)
    account = scenario.fake_ledger.ledger.account(scenario.alice.account)
    assert account is not None
    window = account.window("USD")
    assert window is not None
    assert usd_usage.used_minor == window.current_minor == 3_00


async def test_hold_entries_are_visible_per_party(database: Database) -> None:
    scenario = build_held_payment_scenario()
    books = await load_books(database, scenario.fake_ledger)
    payment_id = scenario.began["released"].id
    query = PaymentQuery(newest_first=False, id=payment_id)
    lines_by_holder = {
        holder: [
            (line.status, line.moved_minor)
            for line in (await books.run_query(list_entries, viewer, query)).lines
        ]
        for holder, viewer in {
            "payer": Viewer("a", participant=ALDER, accounts=frozenset({scenario.alice.account})),
            "payee": Viewer("b", participant=BIRCH, accounts=frozenset({scenario.bob.account})),
        }.items()
    }
    minor = CAP_MINOR + 1
    assert lines_by_holder == {
        "payer": [(Status.HELD, -minor), (Status.SETTLED, 0)],
        "payee": [(Status.SETTLED, minor)],
    }


@pytest.mark.parametrize(("sent", "is_partial"), [(1, False), (2, True)])
async def test_activity_beyond_limit_is_marked_partial(
    database: Database, monkeypatch: pytest.MonkeyPatch, sent: int, is_partial: bool
) -> None:
    monkeypatch.setattr(hold_queries, "SETTLED_MAX", 2)
    scenario = build_held_payment_scenario()  # its released payment is the first one that counts
    scenario.fake_ledger.seal(
        *(
            scenario.fake_ledger.make_transfer(scenario.alice, scenario.bob, 1_00)
            for _ in range(sent)
        )
    )
    books = await load_books(database, scenario.fake_ledger)
    (case,) = (await books.run_query(query_held_payments, OFFICER)).cases
    assert [(activity.payments, activity.is_partial) for activity in case.since_held or ()] == [
        (2, is_partial)
    ]


async def test_turnover_equals_settled_amounts_in_period(database: Database) -> None:
    scenario = build_statement_scenario()
    books, blocks = await load_books(database, scenario.fake_ledger), scenario.fake_ledger.blocks
    alice = scenario.alice.account
    bookings = [
        (ms, minor)
        for ms, account, code, minor in scenario.bookings
        if (account, code) == (alice, "USD")
    ]

    def check_turnover(snapshot: ReadSnapshot) -> int:
        account_number, changes = require_readable_account(snapshot, OFFICER, alice), 0
        for first in range(1, len(blocks), 2):
            last = min(first + first % 7, len(blocks))
            (totals,) = fetch_statement_totals(snapshot, OFFICER, alice, first, last, "USD")
            actual = compute_turnover(snapshot, account_number, totals, first, last)
            begin, end = (blocks[height - 1].header.time_ms for height in (first, last))
            moved = [minor for ms, minor in bookings if begin <= ms <= end]
            assert actual.received_minor == sum(amount for amount in moved if amount > 0)
            assert actual.paid_minor == -sum(amount for amount in moved if amount < 0)
            net = sum(moved) - actual.newly_reserved_minor
            assert totals.opening_minor + net == totals.closing_minor
            changes += actual.newly_reserved_minor != 0
        return changes

    assert await books.run_query(check_turnover) > 1
