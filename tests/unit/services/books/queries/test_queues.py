"""Queued and netted payments in the books agree with the ledger, and stay confidential."""

import pytest
from sqlalchemy import text

from tallystick.network.proofs.receipts import OUTCOME, Status
from tallystick.network.proofs.statement_file import postings_to
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import NewRole
from tallystick.network.wire.transactions.controls import RestrictionFlag
from tallystick.services.books import queries, statement_proofs
from tallystick.services.books.api.events import events_after
from tallystick.services.books.cursor import Place
from tallystick.services.books.projection.block_writer import BlockWriter
from tallystick.services.books.projection.table_generations import initialize_books
from tallystick.services.books.queries import PaymentQuery
from tallystick.services.books.queries.liquidity import bank_liquidity, gridlocks
from tallystick.services.books.queries.queues import queue_of, queued_payment
from tallystick.services.books.read_snapshot import Books
from tallystick.services.books.time_zones import UTC
from tallystick.services.books.visibility import Viewer
from tallystick.services.relay import event_reader
from tests.books.ledgers import ALDER, BIRCH, CEDAR, Town, filled_books
from tests.books.queues import MILLION, at, new_queue_town, queue_town
from tests.books.settlement import settlement_town

SUPERVISOR = Viewer("supervisor", everything=True)
AT_ALDER, AT_BIRCH = (Viewer("bank", participant=bank) for bank in (ALDER, BIRCH))
OLDEST = PaymentQuery(newest_first=False, limit=200)
START = Place(0, 0)


def town() -> Town:
    return queue_town().town


def test_balances_match_the_ledger_and_are_never_negative(ask):
    for height, changed in enumerate(town().changed, start=1):
        for name, account in changed.items():
            for each in ask(queries.balances, SUPERVISOR, name, height):
                assert each.balance_minor == account.balance(each.asset.code)
    assert min(each.balance_minor for each in ask(queries.entries, SUPERVISOR, OLDEST).lines) >= 0


def test_the_payer_sees_each_outcome_and_only_settlement_moves_money(ask):
    made = queue_town()
    lines = {e.place: e for e in ask(queries.history, AT_ALDER, made.alder.account, OLDEST).lines}
    for name, expected in {
        "ab": (Status.QUEUED, RejectReason.INSUFFICIENT_FUNDS, 0),
        "ab_netted": (Status.SETTLED, None, -100 * MILLION),
        "revoked": (Status.REJECTED, RejectReason.REVOKED, 0),
        "expired": (Status.EXPIRED, RejectReason.NOT_FUNDED, 0),
        "closed_out": (Status.REJECTED, RejectReason.UNSETTLED_AT_CLOSE, 0),
    }.items():
        (line,) = (
            each
            for place, each in lines.items()
            if place.height == made.places[name].height
            and each.status is expected[0]
            and each.moved_minor <= 0
        )
        assert (line.status, line.reason, line.moved_minor) == expected


def test_a_payee_sees_only_settled_payments_in_streams_webhooks_and_kafka(ask):
    made = queue_town()
    streamed = ask(events_after, AT_BIRCH, None, START).lines
    incoming = [e for e in streamed if e.detail is not None and not e.detail.is_payer]
    assert [(e.status, e.moved_minor // MILLION) for e in incoming] == [
        (Status.SETTLED, 100),
        (Status.SETTLED, 9),
    ]
    listed = ask(queries.payments, AT_BIRCH, OLDEST).lines
    assert {e.status for e in listed if e.payer.participant != BIRCH} == {Status.SETTLED}
    batch = ask(event_reader.events_after, event_reader.EventFilter(BIRCH, True), START, 1_000)
    published = [(e.entry.place, e.entry.status, int(e.entry.moved_minor)) for e in batch.events]
    assert published == [(str(e.place), e.status.name.lower(), e.moved_minor) for e in streamed]
    with pytest.raises(Refused, match="own staff"):
        ask(queue_of, AT_BIRCH, "USD", ALDER)
    assert ask(queued_payment, AT_BIRCH, made.digest(made.payments["first"])) is None
    assert ask(gridlocks, AT_BIRCH) == ()


def test_the_sql_views_reserve_nothing_for_queued_payments(ask):
    def one(look, query):
        return tuple(look.connection.execute(text(query)).one())

    balances = "SELECT sum(balance_minor), sum(reserved_minor) FROM v1_balances WHERE asset = 'USD'"
    assert ask(one, balances) == (30 * MILLION, 0)
    assert ask(one, "SELECT count(*), min(waiting_for) FROM v1_pending") == (7, "QUEUED")
    assert ask(one, "SELECT sum(moved_minor) FROM v1_entries") == (60 * MILLION,)


def test_liquidity_figures_treat_a_pass_as_one_step(ask):
    (flow,) = (e for e in ask(queries.flows, AT_ALDER, at(5, 0), at(6, 0)) if e.payments)
    assert (flow.out_minor, flow.liquidity_max_minor) == (100 * MILLION, 7 * MILLION)
    assert (flow.timed, flow.missed) == (0, 1)  # a deadline on Friday is not intraday
    for bank, expected in ((queue_town().birch, 14), (queue_town().cedar, 13)):
        curve = ask(queries.curve, SUPERVISOR, bank.account, "USD", at(5, 9), at(5, 11))
        assert [each.balance_minor // MILLION for each in curve] == [10, expected, expected]


async def test_the_queue_has_the_ledgers_order_when_blocks_arrive_one_by_one(database):
    made, writer = queue_town(), BlockWriter()
    await database.write(initialize_books, made.town.genesis)
    for block in made.town.blocks:
        await database.write(writer.write, [block])
    for bank in (ALDER, BIRCH, CEDAR):
        found = await Books(database, made.town.genesis).ask(queue_of, SUPERVISOR, "USD", bank)
        assert [(e.id, e.priority) for e in found] == [(e.id, e.priority) for e in made.queue(bank)]


def test_each_queued_payment_says_what_it_waits_for(ask):
    assert [(e.amount_minor // MILLION, e.waiting_for) for e in ask(queue_of, AT_ALDER, "USD")] == [
        (25, "funds"),
        (40, "earlier_payment"),
        (20, "earlier_payment"),
        (3, "earliest_time"),
        (30, "earlier_payment"),
    ]


def test_the_funds_needed_release_the_queue_on_the_ledger_and_a_cent_less_does_not(ask):
    (own,) = ask(bank_liquidity, AT_ALDER, "USD", UTC).accounts
    assert own.needs.next == (20 * MILLION, 20 * MILLION)
    assert own.needs.all == (110 * MILLION, 60 * MILLION)
    made = new_queue_town()
    for minor, is_released in ((own.needs.all.netted_minor - 1, False), (1, True)):
        made.town.now_ms += 2_000
        made.town.seal(made.town.issues(made.alder, minor))
        assert (len(made.queue(ALDER)) == 1) == is_released  # the timed payment stays


def test_the_supervisor_sees_who_is_short(ask):
    (found,) = ask(gridlocks, SUPERVISOR)
    short = [(e.account.participant, e.short_minor // MILLION) for e in found.accounts]
    assert short == [(ALDER, 60), (CEDAR, 18), (BIRCH, 0)]
    assert (found.payments, found.amount_minor, found.settling) == (6, 255 * MILLION, 0)


async def test_a_restricted_payers_queue_is_not_counted_on(database):
    made = new_queue_town()
    town, authority = made.town, made.town.open(made.central.bank)
    role = NewRole("freeze-authority", authority.account, 0, ZERO)
    made.seal("role", made.policy(made.central.bank, roles=(role,)))
    order = {"by_authority": True, "reference": b"o" * 32}
    made.seal("frozen", made.restricts(authority, made.birch, RestrictionFlag.NO_DEBITS, **order))
    books = await filled_books(database, town)
    (own,) = (await books.ask(bank_liquidity, AT_ALDER, "USD", UTC)).accounts
    assert own.needs.all == (110 * MILLION, 110 * MILLION)
    assert (await books.ask(queue_of, AT_BIRCH, "USD"))[0].waiting_for == "restriction"


@pytest.mark.parametrize("scenario", [settlement_town, queue_town])
async def test_a_proven_statement_lists_exactly_what_the_verifier_wants(database, scenario):
    town = scenario().town
    books, bodies, outcomes = await filled_books(database, town), {}, []
    for block in town.blocks:
        decoded = [OUTCOME.decode(leaf) for leaf in block.outcomes]
        bodies |= {each.digest: raw for each, raw in zip(decoded, block.bodies, strict=False)}
        outcomes += decoded
    for account in {name for changed in town.changed for name in changed}:
        receipts, more = await books.ask(statement_proofs._receipts, SUPERVISOR, account, OLDEST)
        assert more is None
        wanted = [each for each in outcomes if postings_to(account, bodies[each.digest], each)]
        assert [each.outcome for each in receipts] == wanted
