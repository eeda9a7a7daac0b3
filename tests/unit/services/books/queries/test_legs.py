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
from tallystick.services.books import queries
from tallystick.services.books.block_store.receipts import receipt_at
from tallystick.services.books.cache.local_cache import QueryCache
from tallystick.services.books.cursor import Place
from tallystick.services.books.projection.block_writer import BlockWriter
from tallystick.services.books.projection.table_generations import initialize_books
from tallystick.services.books.queries import PaymentQuery
from tallystick.services.books.queries.customers import customer_of
from tallystick.services.books.queries.holds import waiting
from tallystick.services.books.queries.limit_findings import describe_limit_finding
from tallystick.services.books.queries.limit_replay import replay_change
from tallystick.services.books.queries.name_lookup import account_number
from tallystick.services.books.queries.payment_refs import refunds_of
from tallystick.services.books.queries.pending import PendingQuery, pending_payments
from tallystick.services.books.queries.restrictions import (
    restriction_counts,
    restriction_history,
    restrictions_in_force,
)
from tallystick.services.books.queries.turnover import turnover
from tallystick.services.books.queries.versions import ControlQuery
from tallystick.services.books.read_snapshot import Books
from tallystick.services.books.visibility import Viewer
from tallystick.services.fraud.features import PaymentHistory
from tallystick.services.fraud.payment_source import BEFORE_ALL, payments_after
from tallystick.services.relay.event_reader import EventFilter, events_after
from tests.books.ledgers import ALDER, BIRCH, CEDAR, CENTRAL, Town
from tests.books.settlement import CUSTOMER, SCREENED, SettlementTown, settlement_town

SUPERVISOR = Viewer("supervisor", everything=True)
OLDEST = PaymentQuery(newest_first=False, limit=200)


def town() -> Town:
    return settlement_town().town


@pytest.fixture(scope="module")
def made() -> SettlementTown:
    return settlement_town()


def controls_of(made, holder):
    key = controls_key(holder.account, made.town.ledger.account(holder.account).seed)
    stored = made.town.ledger.state.record(key)
    return None if stored is None else CONTROLS_RECORD.decode(stored)


def lines_at(ask, made, holder, name):
    lines = ask(queries.history, SUPERVISOR, holder.account, OLDEST).lines
    return [each for each in lines if each.place == made.places[name]]


def test_balances_match_the_ledger_after_every_block(ask, made):
    for height, changed in enumerate(made.town.changed, start=1):
        for name, account in changed.items():
            for each in ask(queries.balances, SUPERVISOR, name, height):
                assert each.balance_minor == account.balance(each.asset.code)


def test_reserved_funds_and_totals_match_the_ledger(ask, made):
    held = Counter()
    for holder in (*made.people, made.authority, *map(made.town.root, (CENTRAL, ALDER))):
        found, controls = (
            ask(queries.balances, SUPERVISOR, holder.account),
            controls_of(made, holder),
        )
        reserved = {each.asset.code: each.reserved_minor for each in found if each.reserved_minor}
        assert reserved == dict(controls.reserved if controls else ())
        for each in found:
            held[holder.bank, each.asset.code] += each.balance_minor + each.reserved_minor
    positions = ask(queries.positions, SUPERVISOR)
    assert {(p.participant, p.asset.code): p.balance_minor for p in positions} == held
    usd = ask(queries.supplies, SUPERVISOR, 0)[-1]
    assert (usd.issued_minor, usd.redeemed_minor) == (15_500_00, 500_00)


def test_a_capture_pays_once_and_an_authorization_is_not_received(ask, made):
    assert not lines_at(ask, made, made.shop, "authorized")
    (received,), (paid,) = (lines_at(ask, made, who, "captured") for who in (made.shop, made.alice))
    assert (received.moved_minor, received.asked_minor, received.paid_minor) == (95_00,) * 3
    assert (paid.moved_minor, paid.paid_minor) == (25_00, -95_00)
    receipt = ask(lambda look: receipt_at(look.connection, made.places["matched"]))
    assert decode_canonical(receipt.transaction).account == made.alice.account


def test_turnover_and_limit_usage_count_what_was_paid(ask, made):
    name, last = made.alice.account, len(made.town.blocks)
    (usd,) = ask(queries.statement, SUPERVISOR, name, 1, last, "USD")
    found = ask(lambda look: turnover(look, account_number(look, name), usd, 1, last))
    assert (found.received_minor, found.paid_minor) == (4_000_00, 100_08 + 95_00 + 55_00 + 100_00)
    assert found.reserved_after_minor == 33_00 + 800_00
    used = ask(queries.allowance, SUPERVISOR, name, "USD").used_minor
    assert used == 100_08 + 120_00 + 33_00 + 7_00 + 55_00


@pytest.mark.parametrize("newest_first", [False, True])
def test_paging_never_splits_or_repeats_legs(ask, newest_first):
    whole = ask(queries.entries, SUPERVISOR, PaymentQuery(newest_first=newest_first, limit=200))
    wanted, paged = PaymentQuery(newest_first=newest_first, limit=3), []
    while wanted is not None:
        page = ask(queries.entries, SUPERVISOR, wanted)
        paged, wanted = [*paged, *page.lines], wanted.next(page)
    assert paged == list(whole.lines)
    assert max(Counter(each.place for each in paged).values()) == 32


def test_the_cache_and_the_relay_give_the_same_lines(ask, filled, made):
    cached = Books(filled.books.database, made.town.genesis, QueryCache())
    lines = ask(queries.history, SUPERVISOR, made.alice.account, OLDEST).lines
    for _ in range(2):
        assert (
            filled.run(cached.ask(queries.history, SUPERVISOR, made.alice.account, OLDEST)).lines
            == lines
        )
    events = ask(events_after, EventFilter(None, True), Place(0, 0), 1_000).events
    assert len({each.id for each in events}) == len(events)
    own = [each.entry for each in events if each.entry.account == made.alice.account.hex()]
    assert [(e.place, int(e.moved_minor), int(e.balance_minor), e.refunds) for e in own] == [
        (str(e.place), e.moved_minor, e.balance_minor, e.refunds and str(e.refunds)) for e in lines
    ]


def test_refunds_belong_to_one_leg(ask, made):
    found = [ask(refunds_of, made.places["split"], leg) for leg in (0, 1, 2, None)]
    assert found == [(), (), (made.places["refund"],), (made.places["refund"],)]


def test_the_fraud_service_reads_every_leg_once_and_no_seizure(ask, made):
    whole, until, read = ask(payments_after, BEFORE_ALL, 1_000).payments, BEFORE_ALL, []
    while len(read) < len(whole):
        batch = ask(payments_after, until, 5)
        until, read = batch.until, [*read, *batch.payments]
    assert read == whole
    assert made.places["seized"].position not in {each.position for each in read}
    history = PaymentHistory()
    for each in read:
        history.take(each)


def test_pending_lists_show_each_party_its_own(ask, made):
    def listed(holder):
        viewer = Viewer("app", accounts=frozenset({holder.account}))
        return ask(pending_payments, viewer, PendingQuery()).lines

    assert [each.state for each in listed(made.shop)] == [PendingState.CAPTURE]
    assert not listed(made.seller)
    _, deal = listed(made.alice)
    assert (deal.counterparty.account, len(deal.legs)) == (made.alice.account, 2)
    assert deal.mismatch.differences == (("amount_minor", 1, "5500", "5499"),)
    (case,) = ask(waiting, Viewer("bank", participant=ALDER)).cases
    assert [each.asked_minor for each in case.legs] == [700_00, 100_00]
    (finding,) = (each for each in case.payment.limit_findings if each.outcome)
    said = describe_limit_finding(finding, case.payment.asset)
    assert said == (
        "Bank rule: the amount sent in one payment is 800.00 USD, against a threshold of "
        "777.77 USD: needs review."
    )


def test_restrictions_match_the_ledger(ask, made):
    own = ControlQuery(account=made.alice.account)
    of_customer, *found = ask(restrictions_in_force, SUPERVISOR, own).lines
    stored = controls_of(made, made.alice).restrictions
    assert len(stored) == 2
    assert [(r.reference, r.flags, r.asset.code, r.amount_minor) for r in reversed(found)] == [
        (r.reference, r.flags, r.asset, r.amount_minor) for r in stored
    ]
    customer = ask(customer_of, SUPERVISOR, made.alice.account)
    assert (of_customer.customer, of_customer.accounts) == (CUSTOMER, customer.accounts)
    causes = [each.cause for each in ask(restriction_history, SUPERVISOR, own).lines]
    assert causes == ["restrict", "seizure", "restrict", "screening_hit"]
    assert ask(restriction_counts, SUPERVISOR) == {ALDER: 3, BIRCH: 1}


def test_a_seizure_is_found_by_its_senders_id_only(ask, made):
    seizure = ask(queries.payment, SUPERVISOR, made.places["seized"])
    assert ask(queries.payment, SUPERVISOR, (made.authority.account, seizure.id)) == seizure
    with pytest.raises(Refused):
        ask(queries.payment, SUPERVISOR, (made.alice.account, seizure.id))


def test_a_replay_lists_the_payments_that_a_change_affects(ask, made):
    def replayed(bank, row):
        rows = LimitSet("USD", 2, NO_ACCOUNT, (row, SCREENED), ZERO)
        change = decode_canonical(made.policy(bank, rows))
        found = ask(replay_change, Viewer("bank", participant=bank), change).differences
        names = {place: name for name, place in made.places.items()}
        return [
            (names.get(each.payment.place), each.before.action, each.after.action) for each in found
        ]

    daily = LimitRow(totals.SENT_AMOUNT.number, int(Period.DAY), True, 200_00, HOLD)
    assert replayed(ALDER, daily) == [("authorized", ALLOW, HOLD)]
    looser = LimitRow(totals.SENT_AMOUNT.number, 0, False, 900_00, HOLD)
    assert replayed(ALDER, looser) == [("held", HOLD, ALLOW), ("declined", HOLD, ALLOW)]
    capped = LimitRow(balance.BALANCE.number, 0, False, 100_00, REJECT)
    assert replayed(BIRCH, capped) == [("captured", ALLOW, REJECT)]
    change = decode_canonical(made.policy(ALDER, LimitSet("USD", 2, NO_ACCOUNT, (daily,), ZERO)))
    with pytest.raises(Refused, match="own bank"):
        ask(replay_change, Viewer("bank", participant=CEDAR), change)


def test_views_list_legs_and_reserved_funds(ask):
    def total(sql):
        return ask(lambda look: look.connection.scalar(text(sql)))

    reserved = total("SELECT sum(reserved_minor) FROM v1_balances")
    assert reserved == total("SELECT sum(amount_minor) FROM v1_pending") == 33_00 + 50_00 + 800_00
    assert (
        total("SELECT max(leg) FROM v1_payments") == total("SELECT max(leg) FROM v1_entries") == 15
    )


async def test_a_netting_pass_posts_credits_first(database):
    """No ledger queues yet, so two rejected instructions are rewritten as a queue and its pass."""
    made = SettlementTown()
    for level in range(2, 6):
        made.town.raise_level(level)
    alice, shop = made.alice, made.shop
    raws = [made.instruction(a, (a, b, "USD", 10_00)) for a, b in ((alice, shop), (shop, alice))]
    queued = [replace(each, status=int(Status.QUEUED)) for each in made.town.seal(*raws)]
    netted = [replace(each, status=1, reason=0, cause=int(Cause.FUNDED)) for each in queued]
    *blocks, last = made.town.blocks
    leaves = tuple(map(OUTCOME.encode, (*queued, *netted)))
    await database.write(initialize_books, made.town.genesis)
    await database.write(
        BlockWriter().write,
        [*blocks, type(last)(last.header, last.result, last.link, last.bodies, leaves)],
    )
    books = Books(database, made.town.genesis)
    page = await books.ask(queries.history, SUPERVISOR, alice.account, OLDEST)
    assert [(e.moved_minor, e.balance_minor) for e in page.lines] == [
        (0, 0),
        (-10_00, 0),
        (10_00, 0),
    ]
    lowest = await books.ask(
        lambda look: look.connection.scalars(
            look.tables.flows.select().with_only_columns(look.tables.flows.c.lowest_minor)
        ).all()
    )
    assert lowest == [0, 0]
