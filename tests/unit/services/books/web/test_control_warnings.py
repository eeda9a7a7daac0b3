"""The metrics report the ways around a control that the ledger must allow."""

import re
from datetime import UTC, datetime, timedelta

import pytest

from tallystick.network.proofs.business_calendar import NO_CALENDAR, calendar_digest
from tallystick.network.proofs.governance_records import (
    APPOINTMENT,
    NOTICE_MS,
    appointment_key,
    setting_digest,
)
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.ids import NodeId
from tallystick.network.wire.transactions import (
    ActivateSpare,
    Appoint,
    Attest,
    NewRole,
    OpenAccount,
    ReplaceKeys,
    Seize,
    SetCalendar,
    Subject,
    TwoAbove,
)
from tallystick.network.wire.transactions.controls import RestrictionFlag
from tallystick.network.wire.transactions.queues import BusinessDay, ExtendDay, date_to_number
from tallystick.services.database.queries import control_warnings
from tallystick.services.database.queries.control_warnings import (
    LatePaymentSearch,
    list_control_warnings,
)
from tests.books.ledgers import ALDER, BIRCH, CEDAR, CENTRAL, load_books
from tests.books.member_banks import key_fields, start_bank_scenario
from tests.books.page_client import PagesHarness
from tests.books.settlement import DAY_MS, ORDER
from tests.sim.crypto import derive_spend_public_key

HOUR_MS = 3_600_000
NAMES = {
    CENTRAL: "Central Bank",
    ALDER: "Alder Bank",
    BIRCH: "Birch & Sons <Bank>",
    CEDAR: "Cedar Bank",
}


def appoint(scenario, name, bank, reviewers, **thresholds):
    ledger = scenario.fake_ledger
    stored = ledger.ledger.state.record(appointment_key(bank))
    fields = {
        "deciders": tuple(sorted(reviewer.account for reviewer in reviewers)),
        "two_above": tuple(TwoAbove(*item) for item in sorted(thresholds.items())),
        "replaces": setting_digest(stored and APPOINTMENT.decode(stored)),
    }
    scenario.seal(name, scenario.make_transaction(Appoint, ledger.get_root_holder(bank), **fields))


def approve(scenario, name, kind, sender, cosigner, **fields):
    raw = scenario.make_transaction(kind, sender, cosigner=cosigner.account, **fields)
    endorsement = {"id": scenario.digest(raw), "subject": int(Subject.ENDORSEMENT), "value": 1}
    scenario.seal(
        "endorsed", scenario.make_transaction(Attest, cosigner, basis=ZERO, **endorsement)
    )
    scenario.seal(name, raw)


def seize(scenario, name):
    governor, authority, holder = (
        scenario.fake_ledger.get_root_holder(CENTRAL),
        scenario.authority,
        scenario.alice,
    )
    order = {"by_authority": True, "reference": ORDER, "asset": "USD", "amount_minor": 1_00}
    flag = RestrictionFlag.BLOCK_AMOUNT
    scenario.seal("ordered", scenario.make_restriction(authority, holder, flag, **order))
    parties = {"holder": holder.account, "creditor": governor.account}
    approve(scenario, name, Seize, authority, governor, **parties, **order)


def open_joint_account(scenario, bank):
    keys = tuple(sorted(map(derive_spend_public_key, (801, 802))))
    root = scenario.fake_ledger.get_root_holder(bank)
    opening = scenario.make_transaction(
        OpenAccount, root, keys=keys, threshold=2, tier=2, seed=bytes(16)
    )
    return scenario.seal("opened", opening)[0].opened


def rekey(scenario, name, bank, account):
    root = scenario.fake_ledger.get_root_holder(bank)
    scenario.seal(
        name, scenario.make_transaction(ReplaceKeys, root, holder=account, **key_fields(803))
    )


def set_calendar(scenario):
    """Set two days of USD. The first opens now, and its interbank cut-off is in two hours."""
    ledger, days = scenario.fake_ledger, []
    today = datetime.fromtimestamp(ledger.now_ms // 1_000, UTC).date()
    for number in range(2):
        times = (ledger.now_ms + (6 * number + hours) * HOUR_MS for hours in range(4))
        days.append(BusinessDay(date_to_number(today + timedelta(days=number)), *times))
    fields = {"asset": "USD", "days": tuple(days), "replaces": calendar_digest(NO_CALENDAR)}
    governor = ledger.get_root_holder(CENTRAL)
    scenario.seal("calendar", scenario.make_transaction(SetCalendar, governor, **fields))
    return days


def add_ordinary_use(scenario):
    """Add a harmless neighbour of each warning."""
    appoint(scenario, "first", CEDAR, [scenario.carol], USD=5_00)
    appoint(scenario, "stricter", CEDAR, [scenario.carol], USD=4_00)
    rekey(scenario, "single", ALDER, scenario.blocked.account)
    seize(scenario, "established")


def add_payments_around_cut_off(scenario, days):
    ledger, shop, carol = scenario.fake_ledger, scenario.shop, scenario.carol
    alder, birch, cedar = map(ledger.get_root_holder, (ALDER, BIRCH, CEDAR))
    ledger.seal(*(ledger.make_issue(root, 50_00) for root in (alder, birch, cedar)))
    scenario.seal("funded-in-time", ledger.make_transfer(birch, shop, 5_00))
    ledger.now_ms = days[0].interbank_cutoff_ms
    scenario.seal(
        "!direct own-money funded-late funded-for-tomorrow at-home",
        ledger.make_transfer(alder, shop, 5_00),
        ledger.make_transfer(shop, carol, 5_00),
        ledger.make_transfer(alder, scenario.second, 5_00),
        ledger.make_transfer(cedar, carol, 5_00),
        ledger.make_transfer(carol, cedar, 1_00),
    )
    ledger.now_ms = days[0].close_ms + HOUR_MS
    scenario.seal("paid-late", ledger.make_transfer(scenario.second, shop, 5_00))
    ledger.now_ms = days[1].open_ms
    scenario.seal("paid-next-day", ledger.make_transfer(carol, shop, 5_00))


def read_warnings(scenario, folder):
    with PagesHarness(folder, scenario.fake_ledger) as harness:
        text = harness.get("/metrics", harness.supervisor).body.decode()
    assert "tallystick_books_up 1.0" in text
    pattern = r'^tallystick_books_control_warning\{bank="(.*)",kind="(.*)",position="(.*)"\} 1.0$'
    return set(re.findall(pattern, text, re.MULTILINE))


@pytest.fixture
def scenario():
    """A network whose warnings are a week old."""
    scenario = start_bank_scenario()
    authority = NewRole("freeze-authority", scenario.authority.account, 0, ZERO)
    scenario.seal("authority", scenario.make_policy_change(CENTRAL, roles=(authority,)))
    seize(scenario, "old-seizure")
    appoint(scenario, "two", BIRCH, [scenario.seller], USD=5_00)
    rekey(scenario, "old-rekeying", CEDAR, open_joint_account(scenario, CEDAR))
    scenario.fake_ledger.now_ms += NOTICE_MS
    return scenario


def expect(scenario, *warnings):
    return {(NAMES[bank], kind, str(scenario.places[name])) for bank, kind, name in warnings}


def test_only_the_recent_ways_around_a_control_are_reported(scenario, tmp_path):
    ledger = scenario.fake_ledger
    add_ordinary_use(scenario)
    add_payments_around_cut_off(scenario, set_calendar(scenario))
    appoint(scenario, "raised", BIRCH, [scenario.seller], USD=5_01)
    rekey(scenario, "joint", BIRCH, open_joint_account(scenario, BIRCH))
    own, other = ledger.genesis.members[1:3]
    copied = {"vote_key": other.vote_key, "tls_key_hash": own.tls_key_hash}
    ids = {"member": NodeId(1), "spare": NodeId(1)}
    root = ledger.get_root_holder(ALDER)
    scenario.seal("!copied", scenario.make_transaction(ActivateSpare, root, **ids, **copied))
    assert read_warnings(scenario, tmp_path) == expect(
        scenario,
        (ALDER, "cut-off", "paid-late"),
        (BIRCH, "dual-approval", "raised"),
        (BIRCH, "joint-account", "joint"),
        (ALDER, "validator-key", "copied"),
    )


def test_seizure_by_a_rekeyed_approver_is_reported(scenario, tmp_path):
    ledger = scenario.fake_ledger
    scenario.seal("rekeyed", ledger.make_key_replacement(scenario.authority, 804))
    scenario.authority = type(scenario.authority)(scenario.authority.account, CENTRAL, 804)
    ledger.now_ms += NOTICE_MS - DAY_MS
    seize(scenario, "seized")
    appoint(scenario, "removed", BIRCH, [scenario.seller])
    assert read_warnings(scenario, tmp_path) == expect(
        scenario, (CENTRAL, "new-approver", "seized"), (BIRCH, "dual-approval", "removed")
    )


def test_extension_with_a_new_reviewer_is_reported(scenario, tmp_path):
    ledger = scenario.fake_ledger
    day, reviewer = set_calendar(scenario)[0], ledger.open(CENTRAL)
    appoint(scenario, "appointed", CENTRAL, [reviewer])
    names = "customer_cutoff_ms", "interbank_cutoff_ms", "close_ms"
    fields = {"asset": "USD", "date": day.date} | {name: getattr(day, name) + 1 for name in names}
    approve(scenario, "extended", ExtendDay, ledger.get_root_holder(CENTRAL), reviewer, **fields)
    assert read_warnings(scenario, tmp_path) == expect(
        scenario, (CENTRAL, "new-approver", "extended")
    )


@pytest.mark.parametrize(("bank", "kind"), [(ALDER, "cut-off"), (BIRCH, "joint-account")])
async def test_shard_reports_only_its_own_bank(scenario, database, bank, kind):
    add_payments_around_cut_off(scenario, set_calendar(scenario))
    rekey(scenario, "joint", BIRCH, open_joint_account(scenario, BIRCH))
    books = await load_books(database, scenario.fake_ledger, banks=(bank,))
    warnings = await books.run_query(list_control_warnings, LatePaymentSearch())
    assert [(warning.bank, warning.kind) for warning in warnings] == [(NAMES[bank], kind)]


async def test_late_payments_are_searched_once_per_interval(scenario, database, monkeypatch):
    add_payments_around_cut_off(scenario, set_calendar(scenario))
    books, search = await load_books(database, scenario.fake_ledger), LatePaymentSearch()
    (warning,) = await books.run_query(list_control_warnings, search)
    monkeypatch.setattr(control_warnings, "_iter_late_payments", lambda *_: ())
    assert await books.run_query(list_control_warnings, search) == [warning]
    monkeypatch.setattr(control_warnings, "SEARCH_INTERVAL_MS", 0)
    assert await books.run_query(list_control_warnings, search) == []
