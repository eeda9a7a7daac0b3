"""The books of protocol levels 4 and 5 agree with the ledger, leg by leg."""

from collections import Counter

import pytest
from msgspec.structs import replace
from sqlalchemy import text

from tallystick.contracts.aml.measures import balance, totals
from tallystick.contracts.aml.rule_outcome import ALLOW, HOLD, REJECT
from tallystick.network.proofs.control_records import CONTROLS_RECORD, controls_key
from tallystick.network.proofs.pending_records import PendingState
from tallystick.network.proofs.receipts import OUTCOME, Cause, Status
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.transactions import NO_ACCOUNT
from tallystick.network.wire.transactions.codec import decode_canonical
from tallystick.network.wire.transactions.controls import LimitRow, LimitSet, Period
from tallystick.services.books.index.projection.block_writer import BlockWriter
from tallystick.services.compliance.holds import query_held_payments
from tallystick.services.compliance.limits.limit_replay import replay_change
from tallystick.services.compliance.restrictions import (
    count_restrictions_by_bank,
    find_customer,
    list_active_restrictions,
    list_restriction_history,
)
from tallystick.services.database.blocks.receipts import build_receipt_at
from tallystick.services.database.cache.local_cache import QueryCache
from tallystick.services.database.cursor import LedgerPosition
from tallystick.services.database.generations.table_generations import initialize_books
from tallystick.services.database.queries import account_history
from tallystick.services.database.queries.account_history import read_balances
from tallystick.services.database.queries.account_lookup import get_allowance
from tallystick.services.database.queries.bank_positions import (
    list_asset_supplies,
    list_bank_positions,
)
from tallystick.services.database.queries.current_payments import find_reversals
from tallystick.services.database.queries.filters import PaymentQuery
from tallystick.services.database.queries.limit_findings import describe_limit_finding
from tallystick.services.database.queries.name_lookup import lookup_account_number
from tallystick.services.database.queries.payments import (
    get_payment,
    get_payment_legs,
    list_entries,
)
from tallystick.services.database.queries.pending import PendingQuery, list_pending_payments
from tallystick.services.database.queries.statements import compute_turnover, fetch_statement_totals
from tallystick.services.database.queries.versions import ControlQuery
from tallystick.services.database.read_snapshot import Books
from tallystick.services.database.visibility import Viewer
from tallystick.services.fraud.features import PaymentHistory
from tallystick.services.fraud.payment_source import BEFORE_ALL, fetch_payments_after
from tallystick.services.relay.event_reader import EventFilter, read_events_after
from tests.books.ledgers import ALDER, BIRCH, CEDAR, CENTRAL, FakeLedger
from tests.books.settlement import (
    CUSTOMER,
    SCREENING_ROW,
    SettlementScenario,
    shared_settlement_scenario,
)

SUPERVISOR = Viewer("supervisor", everything=True)
OLDEST_FIRST = PaymentQuery(newest_first=False, limit=200)


def fake_ledger() -> FakeLedger:
    return shared_settlement_scenario().fake_ledger


@pytest.fixture(scope="module")
def scenario() -> SettlementScenario:
    return shared_settlement_scenario()


def read_controls(scenario, holder):
    key = controls_key(holder.account, scenario.fake_ledger.ledger.account(holder.account).seed)
    stored = scenario.fake_ledger.ledger.state.record(key)
    return None if stored is None else CONTROLS_RECORD.decode(stored)


def read_lines_at(ask, scenario, holder, name):
    lines = ask(account_history.history, SUPERVISOR, holder.account, OLDEST_FIRST).lines
    return [line for line in lines if line.place == scenario.places[name]]


def test_balances_match_ledger_after_every_block(ask, scenario):
    for height, changed in enumerate(scenario.fake_ledger.changed, start=1):
        for account_id, account in changed.items():
            for asset_balance in ask(read_balances, SUPERVISOR, account_id, height):
                assert asset_balance.balance_minor == account.balance(asset_balance.asset.code)


def test_reserved_funds_and_totals_match_ledger(ask, scenario):
    totals_by_bank = Counter()
    for holder in (
        *scenario.people,
        scenario.authority,
        *map(scenario.fake_ledger.get_root_holder, (CENTRAL, ALDER)),
    ):
        asset_balances, controls = (
            ask(read_balances, SUPERVISOR, holder.account),
            read_controls(scenario, holder),
        )
        reserved = {
            asset_balance.asset.code: asset_balance.reserved_minor
            for asset_balance in asset_balances
            if asset_balance.reserved_minor
        }
        assert reserved == dict(controls.reserved if controls else ())
        for asset_balance in asset_balances:
            totals_by_bank[holder.bank, asset_balance.asset.code] += (
                asset_balance.balance_minor + asset_balance.reserved_minor
            )
    positions = ask(list_bank_positions, SUPERVISOR)
    assert {
        (position.participant, position.asset.code): position.balance_minor
        for position in positions
    } == totals_by_bank
    usd = ask(list_asset_supplies, SUPERVISOR, 0)[-1]
    assert (usd.issued_minor, usd.redeemed_minor) == (15_500_00, 500_00)


def test_capture_is_counted_once_and_authorization_is_not_income(ask, scenario):
    assert not read_lines_at(ask, scenario, scenario.shop, "authorized")
    (received,), (paid,) = (
        read_lines_at(ask, scenario, holder, "captured")
        for holder in (scenario.shop, scenario.alice)
    )
    assert (received.moved_minor, received.asked_minor, received.paid_minor) == (95_00,) * 3
    assert (paid.moved_minor, paid.paid_minor) == (25_00, -95_00)
    receipt = ask(
        lambda snapshot: build_receipt_at(snapshot.connection, scenario.places["matched"])
    )
    assert decode_canonical(receipt.transaction).account == scenario.alice.account


def test_turnover_and_limit_usage_count_paid_amounts(ask, scenario):
    account_id, last_height = scenario.alice.account, len(scenario.fake_ledger.blocks)
    (usd_statement,) = ask(fetch_statement_totals, SUPERVISOR, account_id, 1, last_height, "USD")
    usd_turnover = ask(
        lambda snapshot: compute_turnover(
            snapshot, lookup_account_number(snapshot, account_id), usd_statement, 1, last_height
        )
    )
    assert (usd_turnover.received_minor, usd_turnover.paid_minor) == (
        4_000_00,
        100_08 + 95_00 + 55_00 + 100_00,
    )
    assert usd_turnover.reserved_after_minor == 33_00 + 800_00
    used_minor = ask(get_allowance, SUPERVISOR, account_id, "USD").used_minor
    assert used_minor == 100_08 + 95_00 + 33_00 + 55_00 + 800_00


@pytest.mark.parametrize("newest_first", [False, True])
def test_paging_never_splits_or_repeats_legs(ask, newest_first):
    full_page = ask(list_entries, SUPERVISOR, PaymentQuery(newest_first=newest_first, limit=200))
    query, paged_lines = PaymentQuery(newest_first=newest_first, limit=3), []
    while query is not None:
        page = ask(list_entries, SUPERVISOR, query)
        paged_lines, query = [*paged_lines, *page.lines], query.next(page)
    assert paged_lines == list(full_page.lines)
    assert max(Counter(line.place for line in paged_lines).values()) == 32


def test_cache_and_relay_return_same_entries(ask, populated_books, scenario):
    cached_books = Books(populated_books.books.database, scenario.fake_ledger.genesis, QueryCache())
    lines = ask(account_history.history, SUPERVISOR, scenario.alice.account, OLDEST_FIRST).lines
    for _ in range(2):
        assert (
            populated_books.run(
                cached_books.run_query(
                    account_history.history, SUPERVISOR, scenario.alice.account, OLDEST_FIRST
                )
            ).lines
            == lines
        )
    events = ask(read_events_after, EventFilter(None, True), LedgerPosition(0, 0), 1_000).events
    assert len({event.id for event in events}) == len(events)
    own_entries = [
        event.entry for event in events if event.entry.account == scenario.alice.account.hex()
    ]
    assert [
        (entry.place, int(entry.moved_minor), int(entry.balance_minor), entry.refunds)
        for entry in own_entries
    ] == [
        (
            str(entry.place),
            entry.moved_minor,
            entry.balance_minor,
            entry.refunds and str(entry.refunds),
        )
        for entry in lines
    ]


def test_refund_is_attributed_to_one_payment_leg(ask, scenario):
    place = scenario.places["split"]
    legs = ask(get_payment_legs, Viewer("supervisor", everything=True), place)
    assert ask(find_reversals, legs) == {(place, 2): [(scenario.places["refund"], 2_00, False)]}


def test_fraud_service_reads_every_leg_once_and_skips_seizures(ask, scenario):
    all_payments, until, read_payments = (
        ask(fetch_payments_after, BEFORE_ALL, 1_000).payments,
        BEFORE_ALL,
        [],
    )
    while len(read_payments) < len(all_payments):
        batch = ask(fetch_payments_after, until, 5)
        until, read_payments = batch.until, [*read_payments, *batch.payments]
    assert read_payments == all_payments
    assert scenario.places["seized"].position not in {payment.position for payment in read_payments}
    history = PaymentHistory()
    for payment in read_payments:
        history.record_payment(payment)


def test_pending_lists_show_each_party_only_own_payments(ask, scenario):
    def list_pending(holder):
        viewer = Viewer("app", accounts=frozenset({holder.account}))
        return ask(list_pending_payments, viewer, PendingQuery()).lines

    assert [pending.state for pending in list_pending(scenario.shop)] == [PendingState.CAPTURE]
    assert not list_pending(scenario.seller)
    _, deal = list_pending(scenario.alice)
    assert (deal.counterparty.account, len(deal.legs)) == (scenario.alice.account, 2)
    assert deal.mismatch.differences == (("amount_minor", 1, "5500", "5499"),)
    (case,) = ask(query_held_payments, Viewer("bank", participant=ALDER)).cases
    assert [leg.asked_minor for leg in case.legs] == [700_00, 100_00]
    (finding,) = (candidate for candidate in case.payment.limit_findings if candidate.outcome)
    description = describe_limit_finding(finding, case.payment.asset)
    assert description == (
        "Bank rule: the amount sent in one payment is 800.00 USD, against a threshold of "
        "777.77 USD: needs review."
    )


def test_restrictions_match_ledger(ask, scenario):
    query = ControlQuery(account=scenario.alice.account)
    customer_restriction, *account_restrictions = ask(
        list_active_restrictions, SUPERVISOR, query
    ).lines
    stored = read_controls(scenario, scenario.alice).restrictions
    assert len(stored) == 2
    assert [
        (restriction.reference, restriction.flags, restriction.asset.code, restriction.amount_minor)
        for restriction in reversed(account_restrictions)
    ] == [
        (restriction.reference, restriction.flags, restriction.asset, restriction.amount_minor)
        for restriction in stored
    ]
    customer = ask(find_customer, SUPERVISOR, scenario.alice.account)
    assert (customer_restriction.customer, customer_restriction.accounts) == (
        CUSTOMER,
        customer.accounts,
    )
    causes = [change.cause for change in ask(list_restriction_history, SUPERVISOR, query).lines]
    assert causes == ["restrict", "seizure", "restrict", "screening_hit"]
    assert ask(count_restrictions_by_bank, SUPERVISOR) == {ALDER: 3, BIRCH: 1}


def test_seizure_is_found_only_by_sender_id(ask, scenario):
    seizure = ask(get_payment, SUPERVISOR, scenario.places["seized"])
    assert ask(get_payment, SUPERVISOR, (scenario.authority.account, seizure.id)) == seizure
    with pytest.raises(Refused):
        ask(get_payment, SUPERVISOR, (scenario.alice.account, seizure.id))


def test_replay_lists_payments_affected_by_change(ask, scenario):
    def replay_row(bank, row):
        limit_set = LimitSet("USD", 2, NO_ACCOUNT, (row, SCREENING_ROW), ZERO)
        change = decode_canonical(scenario.make_policy_change(bank, limit_set))
        differences = ask(replay_change, Viewer("bank", participant=bank), change).differences
        names = {place: name for name, place in scenario.places.items()}
        return [
            (names.get(difference.payment.place), difference.before.action, difference.after.action)
            for difference in differences
        ]

    daily_row = LimitRow(totals.SENT_AMOUNT.number, int(Period.DAY), True, 200_00, HOLD)
    assert replay_row(ALDER, daily_row) == [("authorized", ALLOW, HOLD)]
    looser_row = LimitRow(totals.SENT_AMOUNT.number, 0, False, 900_00, HOLD)
    assert replay_row(ALDER, looser_row) == [("held", HOLD, ALLOW), ("declined", HOLD, ALLOW)]
    capped_row = LimitRow(balance.BALANCE.number, 0, False, 100_00, REJECT)
    assert replay_row(BIRCH, capped_row) == [("captured", ALLOW, REJECT)]
    change = decode_canonical(
        scenario.make_policy_change(ALDER, LimitSet("USD", 2, NO_ACCOUNT, (daily_row,), ZERO))
    )
    with pytest.raises(Refused, match="own bank"):
        ask(replay_change, Viewer("bank", participant=CEDAR), change)


def test_views_list_legs_and_reserved_funds(ask):
    def query_scalar(sql):
        return ask(lambda snapshot: snapshot.connection.scalar(text(sql)))

    reserved_minor = query_scalar("SELECT sum(reserved_minor) FROM v1_balances")
    assert (
        reserved_minor
        == query_scalar("SELECT sum(amount_minor) FROM v1_pending")
        == 33_00 + 50_00 + 800_00
    )
    assert (
        query_scalar("SELECT max(leg) FROM v1_payments")
        == query_scalar("SELECT max(leg) FROM v1_entries")
        == 15
    )


async def test_netting_pass_posts_credits_first(database):
    """No ledger queues yet, so two rejected instructions are rewritten as a queue and its pass."""
    scenario = SettlementScenario()
    alice, shop = scenario.alice, scenario.shop
    instructions = [
        scenario.make_instruction(payer, (payer, payee, "USD", 10_00))
        for payer, payee in ((alice, shop), (shop, alice))
    ]
    queued = [
        replace(outcome, status=int(Status.QUEUED))
        for outcome in scenario.fake_ledger.seal(*instructions)
    ]
    netted = [replace(outcome, status=1, reason=0, cause=int(Cause.FUNDED)) for outcome in queued]
    *blocks, last_block = scenario.fake_ledger.blocks
    leaves = tuple(map(OUTCOME.encode, (*queued, *netted)))
    await database.write(initialize_books, scenario.fake_ledger.genesis)
    await database.write(
        BlockWriter().write,
        [
            *blocks,
            type(last_block)(
                last_block.header, last_block.result, last_block.link, last_block.bodies, leaves
            ),
        ],
    )
    books = Books(database, scenario.fake_ledger.genesis)
    page = await books.run_query(account_history.history, SUPERVISOR, alice.account, OLDEST_FIRST)
    assert [(line.moved_minor, line.balance_minor) for line in page.lines] == [
        (0, 0),
        (-10_00, 0),
        (10_00, 0),
    ]
    lowest_balances = await books.run_query(
        lambda snapshot: snapshot.connection.scalars(
            snapshot.tables.flows.select().with_only_columns(snapshot.tables.flows.c.lowest_minor)
        ).all()
    )
    assert lowest_balances == [0, 0]
