"""The books service reports the ledger's 24-hour totals, however a pending payment ends."""

import pytest

from tallystick.contracts.aml.control_state import DEFERRED, ControlState, decode_state
from tallystick.contracts.aml.rolling_window import hours_since_epoch
from tallystick.network.proofs.control_records import controls_key
from tallystick.network.wire.transactions.instructions import ResolveAction
from tallystick.services.database.queries.account_lookup import get_limit_usage
from tallystick.services.database.visibility import Viewer
from tests.books.ledgers import ALDER, AccountHolder, FakeLedger, load_books
from tests.books.queues import MILLION, QueueScenario, january_time_ms
from tests.books.settlement import SettlementScenario

FULL_AND_SHARD = pytest.mark.parametrize("shard", [(), (ALDER,)], ids=["full", "shard"])


def read_ledger_usage(network: FakeLedger, holder: AccountHolder) -> int:
    account = network.ledger.account(holder.account)
    stored = network.ledger.state.record(controls_key(holder.account, account.seed))
    controls = decode_state(stored) if stored else ControlState()
    deferred = controls.get_flow_counters("USD")[DEFERRED].hourly_totals(network.now_ms)
    window = account.window("USD")
    sent_minor = window.sent_minor(hours_since_epoch(network.now_ms)) if window else 0
    return sent_minor + sum(amount_minor for _, amount_minor in deferred)


async def read_books_usage(books, holder: AccountHolder) -> int:
    viewer = Viewer("bank", participant=holder.bank)
    (usage,) = await books.run_query(get_limit_usage, viewer, holder.account)
    return usage.used_minor


@FULL_AND_SHARD
async def test_unpaid_reservations_are_released_if_they_began_from_level_7(database, shard):
    scenario = SettlementScenario(FakeLedger(level=6))
    network, alice, shop = scenario.fake_ledger, scenario.alice, scenario.shop
    network.seal(network.make_issue(alice, 4_000_00))
    early, voided, captured, pending = map(scenario.make_authorization, (1, 20, 500, 4_000))
    scenario.seal("early", early)
    network.upgrade_to()
    legs = (shop, alice, "EUR", 7), (alice, shop, "USD", 50_000)
    terms = {"request": b"1" * 32, "settle_by_ms": network.now_ms + 60_000}
    deal = scenario.make_instruction(alice, *legs, **terms)
    scenario.seal("voided captured pending deal", voided, captured, pending, deal)
    scenario.seal("void !early", scenario.make_resolve(shop, early, ResolveAction.VOID, 1))
    scenario.seal("void !voided", scenario.make_resolve(shop, voided, ResolveAction.VOID, 20))
    scenario.seal("capture paid", scenario.make_resolve(shop, captured, ResolveAction.CAPTURE, 300))
    network.now_ms += 600_000
    scenario.seal("expired")
    books = await load_books(database, network, banks=shard)
    assert await read_books_usage(books, alice) == read_ledger_usage(network, alice) == 4_301


@FULL_AND_SHARD
async def test_revoked_and_expired_queued_payments_are_released(database, shard):
    scenario = QueueScenario()
    network, alder, birch = scenario.fake_ledger, scenario.alder, scenario.birch
    deadline = {"settle_by_ms": january_time_ms(7, 10)}
    scenario.seal("old", scenario.make_queued_payment("old", alder, birch, 16, **deadline))
    scenario.wait(7, 9)
    for name, millions in (("funded", 1), ("pending", 2), ("revoked", 4)):
        scenario.seal(name, scenario.make_queued_payment(name, alder, birch, millions))
    scenario.seal("late", scenario.make_queued_payment("late", alder, birch, 8, **deadline))
    revoked = scenario.payments["revoked"]
    cancellation = scenario.make_resolve(alder, revoked, ResolveAction.CANCEL, 4 * MILLION)
    scenario.seal("cancellation !revoked", cancellation)
    scenario.wait(7, 11)
    scenario.seal("old_expired late_expired")
    scenario.wait(7, 12)  # netting pauses after a pass that settled nothing
    scenario.seal("issued settled", network.make_issue(alder, MILLION))
    books = await load_books(database, network, banks=shard)
    assert await read_books_usage(books, alder) == read_ledger_usage(network, alder) == 3 * MILLION
