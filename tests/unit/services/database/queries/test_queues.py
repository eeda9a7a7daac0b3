"""Queued and netted payments in the books agree with the ledger, and stay confidential."""

import pytest
from sqlalchemy import text

from tallystick.network.proofs.receipts import OUTCOME, Status
from tallystick.network.proofs.statement_file import compute_account_postings
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import NewRole
from tallystick.network.wire.transactions.controls import RestrictionFlag
from tallystick.services.books.api.events import read_events_after
from tallystick.services.books.index.projection.block_writer import BlockWriter
from tallystick.services.books.statements import proofs as statement_proofs
from tallystick.services.books.treasury.queues.liquidity import get_bank_liquidity, list_gridlocks
from tallystick.services.database.cursor import LedgerPosition
from tallystick.services.database.generations.table_generations import initialize_books
from tallystick.services.database.queries.account_history import history, read_balances
from tallystick.services.database.queries.bank_totals import list_bank_flows
from tallystick.services.database.queries.filters import PaymentQuery
from tallystick.services.database.queries.payments import list_entries, list_payments
from tallystick.services.database.queries.queues import find_queued_payment, get_bank_queue
from tallystick.services.database.queries.statements import fetch_balance_curve
from tallystick.services.database.read_snapshot import Books
from tallystick.services.database.time_zones import UTC
from tallystick.services.database.visibility import Viewer
from tallystick.services.relay import event_reader
from tests.books.ledgers import ALDER, BIRCH, CEDAR, FakeLedger, load_books
from tests.books.queues import MILLION, build_queue_scenario, january_time_ms, shared_queue_scenario
from tests.books.settlement import shared_settlement_scenario

SUPERVISOR = Viewer("supervisor", everything=True)
ALDER_VIEWER, BIRCH_VIEWER = (Viewer("bank", participant=bank) for bank in (ALDER, BIRCH))
OLDEST_FIRST = PaymentQuery(newest_first=False, limit=200)
START = LedgerPosition(0, 0)


def fake_ledger() -> FakeLedger:
    return shared_queue_scenario().fake_ledger


def test_balances_match_ledger_and_are_never_negative(ask):
    for height, changed in enumerate(fake_ledger().changed, start=1):
        for account_id, account in changed.items():
            for asset_balance in ask(read_balances, SUPERVISOR, account_id, height):
                assert asset_balance.balance_minor == account.balance(asset_balance.asset.code)
    assert (
        min(line.balance_minor for line in ask(list_entries, SUPERVISOR, OLDEST_FIRST).lines) >= 0
    )


def test_payer_sees_each_outcome_and_only_settlement_moves_money(ask):
    scenario = shared_queue_scenario()
    lines = {
        entry.place: entry
        for entry in ask(history, ALDER_VIEWER, scenario.alder.account, OLDEST_FIRST).lines
    }
    for name, expected in {
        "ab": (Status.QUEUED, RejectReason.INSUFFICIENT_FUNDS, 0),
        "ab_netted": (Status.SETTLED, None, -100 * MILLION),
        "revoked": (Status.REJECTED, RejectReason.REVOKED, 0),
        "expired": (Status.EXPIRED, RejectReason.NOT_FUNDED, 0),
        "closed_out": (Status.REJECTED, RejectReason.UNSETTLED_AT_CLOSE, 0),
    }.items():
        (line,) = (
            entry
            for place, entry in lines.items()
            if place.height == scenario.places[name].height
            and entry.status is expected[0]
            and entry.moved_minor <= 0
        )
        assert (line.status, line.reason, line.moved_minor) == expected


def test_payee_sees_only_settled_payments_in_all_event_feeds(ask):
    scenario = shared_queue_scenario()
    streamed = ask(read_events_after, BIRCH_VIEWER, None, START).lines
    incoming = [item for item in streamed if item.detail is not None and not item.detail.is_payer]
    assert [(item.status, item.moved_minor // MILLION) for item in incoming] == [
        (Status.SETTLED, 100),
        (Status.SETTLED, 9),
    ]
    listed = ask(list_payments, BIRCH_VIEWER, OLDEST_FIRST).lines
    assert {item.status for item in listed if item.payer.participant != BIRCH} == {Status.SETTLED}
    batch = ask(event_reader.read_events_after, event_reader.EventFilter(BIRCH, True), START, 1_000)
    published = [
        (item.entry.place, item.entry.status, int(item.entry.moved_minor)) for item in batch.events
    ]
    assert published == [
        (str(item.place), item.status.name.lower(), item.moved_minor) for item in streamed
    ]
    with pytest.raises(Refused, match="own staff"):
        ask(get_bank_queue, BIRCH_VIEWER, "USD", ALDER)
    assert (
        ask(find_queued_payment, BIRCH_VIEWER, scenario.digest(scenario.payments["first"])) is None
    )
    assert ask(list_gridlocks, BIRCH_VIEWER) == ()


def test_sql_views_reserve_nothing_for_queued_payments(ask):
    def fetch_one_row(snapshot, query):
        return tuple(snapshot.connection.execute(text(query)).one())

    balances_sql = (
        "SELECT sum(balance_minor), sum(reserved_minor) FROM v1_balances WHERE asset = 'USD'"
    )
    assert ask(fetch_one_row, balances_sql) == (30 * MILLION, 0)
    assert ask(fetch_one_row, "SELECT count(*), min(waiting_for) FROM v1_pending") == (7, "QUEUED")
    assert ask(fetch_one_row, "SELECT sum(moved_minor) FROM v1_entries") == (60 * MILLION,)


def test_liquidity_figures_treat_netting_pass_as_one_step(ask):
    (flow,) = (
        candidate
        for candidate in ask(
            list_bank_flows, ALDER_VIEWER, january_time_ms(5, 0), january_time_ms(6, 0)
        )
        if candidate.payments
    )
    assert (flow.out_minor, flow.liquidity_max_minor) == (100 * MILLION, 7 * MILLION)
    assert (flow.timed, flow.missed) == (0, 1)  # a deadline on Friday is not intraday
    for bank, expected in (
        (shared_queue_scenario().birch, 14),
        (shared_queue_scenario().cedar, 13),
    ):
        curve = ask(
            fetch_balance_curve,
            SUPERVISOR,
            bank.account,
            "USD",
            january_time_ms(5, 9),
            january_time_ms(5, 11),
        )
        assert [point.balance_minor // MILLION for point in curve] == [10, expected, expected]


async def test_queue_keeps_ledger_order_when_blocks_arrive_one_at_a_time(database):
    scenario, writer = shared_queue_scenario(), BlockWriter()
    await database.write(initialize_books, scenario.fake_ledger.genesis)
    for block in scenario.fake_ledger.blocks:
        await database.write(writer.write, [block])
    for bank in (ALDER, BIRCH, CEDAR):
        queue = await Books(database, scenario.fake_ledger.genesis).run_query(
            get_bank_queue, SUPERVISOR, "USD", bank
        )
        assert [(payment.id, payment.priority) for payment in queue] == [
            (payment.id, payment.priority) for payment in scenario.get_queue(bank)
        ]


def test_each_queued_payment_reports_its_blocking_reason(ask):
    assert [
        (payment.amount_minor // MILLION, payment.waiting_for)
        for payment in ask(get_bank_queue, ALDER_VIEWER, "USD")
    ] == [
        (25, "funds"),
        (40, "earlier_payment"),
        (20, "earlier_payment"),
        (3, "earliest_time"),
        (30, "earlier_payment"),
    ]


def test_reported_funds_needed_are_exactly_enough_to_release_queue(ask):
    (liquidity,) = ask(get_bank_liquidity, ALDER_VIEWER, "USD", UTC).accounts
    assert liquidity.needs.next == (20 * MILLION, 20 * MILLION)
    assert liquidity.needs.all == (110 * MILLION, 60 * MILLION)
    scenario = build_queue_scenario()
    for amount_minor, is_released in ((liquidity.needs.all.netted_minor - 1, False), (1, True)):
        scenario.fake_ledger.now_ms += 2_000
        scenario.fake_ledger.seal(scenario.fake_ledger.make_issue(scenario.alder, amount_minor))
        assert (len(scenario.get_queue(ALDER)) == 1) == is_released  # the timed payment stays


def test_supervisor_sees_which_banks_lack_liquidity(ask):
    (gridlock,) = ask(list_gridlocks, SUPERVISOR)
    shortfalls = [
        (entry.account.participant, entry.shortfall_minor // MILLION) for entry in gridlock.accounts
    ]
    assert shortfalls == [(ALDER, 60), (CEDAR, 18), (BIRCH, 0)]
    assert (gridlock.payments, gridlock.amount_minor, gridlock.settling) == (6, 255 * MILLION, 0)


async def test_restricted_payer_queue_is_excluded_from_netting_estimate(database):
    scenario = build_queue_scenario()
    fake_ledger, authority = scenario.fake_ledger, scenario.fake_ledger.open(scenario.central.bank)
    role = NewRole("freeze-authority", authority.account, 0, ZERO)
    scenario.seal("role", scenario.make_policy_change(scenario.central.bank, roles=(role,)))
    order = {"by_authority": True, "reference": b"o" * 32}
    scenario.seal(
        "frozen",
        scenario.make_restriction(authority, scenario.birch, RestrictionFlag.NO_DEBITS, **order),
    )
    books = await load_books(database, fake_ledger)
    (liquidity,) = (await books.run_query(get_bank_liquidity, ALDER_VIEWER, "USD", UTC)).accounts
    assert liquidity.needs.all == (110 * MILLION, 110 * MILLION)
    assert (await books.run_query(get_bank_queue, BIRCH_VIEWER, "USD"))[
        0
    ].waiting_for == "restriction"


@pytest.mark.parametrize("scenario", [shared_settlement_scenario, shared_queue_scenario])
async def test_proven_statement_contains_exactly_the_required_receipts(database, scenario):
    fake_ledger = scenario().fake_ledger
    books, bodies, outcomes = await load_books(database, fake_ledger), {}, []
    for block in fake_ledger.blocks:
        decoded = [OUTCOME.decode(leaf) for leaf in block.outcomes]
        bodies |= {outcome.digest: raw for outcome, raw in zip(decoded, block.bodies, strict=False)}
        outcomes += decoded
    for account in {account_id for changed in fake_ledger.changed for account_id in changed}:
        receipts, next_page = await books.run_query(
            statement_proofs._read_receipt_page, SUPERVISOR, account, OLDEST_FIRST
        )
        assert next_page is None
        expected = [
            outcome
            for outcome in outcomes
            if compute_account_postings(account, bodies[outcome.digest], outcome)
        ]
        assert [outcome.outcome for outcome in receipts] == expected
