"""The books service follows restrictions in several assets across the upgrade to level 7."""

import re
from random import Random

import pytest
from msgspec import json

from tallystick.network.proofs.control_records import CONTROLS_RECORD, controls_key
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.transactions import NO_ACCOUNT, Attest, NewRole, Resolve, Subject
from tallystick.network.wire.transactions.codec import decode_canonical
from tallystick.network.wire.transactions.controls import Assessment, LimitSet, RestrictionFlag
from tallystick.network.wire.transactions.instructions import ResolveAction
from tallystick.services.books.compliance.controls.pages import USAGE
from tallystick.services.compliance.cases.filing import file_alerts
from tallystick.services.compliance.holds import query_held_payments
from tallystick.services.compliance.limits.past_assessments import PastAssessments
from tallystick.services.compliance.restrictions import list_active_restrictions
from tallystick.services.compliance.screening.hits import (
    BlockedPayment,
    ListMatch,
    ScreenedParty,
)
from tallystick.services.database.queries.account_history import read_balances
from tallystick.services.database.queries.payments import get_payment
from tallystick.services.database.queries.versions import ControlQuery
from tallystick.services.database.visibility import Viewer
from tallystick.services.fraud.screening.hit_alerts import Finding, record_findings
from tests.books.ledgers import ALDER, CENTRAL, load_books
from tests.books.page_client import PagesHarness
from tests.books.reviewers import start_log, submit_with_both_signatures
from tests.books.settlement import SCREENING_ROW, build_settlement_scenario
from tests.unit.services.books.web.fake_bank import FakeBank, controls_path

BLOCK = RestrictionFlag.BLOCK_AMOUNT
ALDER_STAFF = Viewer("bank", participant=ALDER)


def new_bank() -> FakeBank:
    """Return Alder Bank at level 6, with a screening rule in both assets."""
    bank = FakeBank(build_settlement_scenario(level=6))
    bank.scenario.seal(
        "rule",
        bank.scenario.make_policy_change(
            ALDER, LimitSet("EUR", 2, NO_ACCOUNT, (SCREENING_ROW,), ZERO)
        ),
    )
    return bank


def open_customer(bank):
    customer = bank.customer()
    bank.fake_ledger.seal(bank.fake_ledger.make_issue(customer, 500_00, "EUR"))
    return customer


def assess(bank, raw, *, is_hit):
    scenario, value = bank.scenario, Assessment(None, is_hit).value
    return scenario.make_transaction(
        Attest,
        scenario.attester,
        id=scenario.digest(raw),
        subject=int(Subject.ASSESSMENT),
        value=value,
        basis=ZERO,
    )


def decline_with_hit(bank, payer, amounts):
    """Have a payment of `amounts`, by asset, declined because of a hit. Return its digest."""
    raw = bank.scenario.make_instruction(
        payer, *((payer, bank.scenario.carol, *leg) for leg in amounts.items())
    )
    bank.scenario.seal("assessed !hit", assess(bank, raw, is_hit=True), raw)
    return bank.scenario.digest(raw)


def ledger_restrictions(ledger, holder):
    stored = ledger.ledger.state.record(
        controls_key(holder.account, ledger.ledger.account(holder.account).seed)
    )
    entries = CONTROLS_RECORD.decode(stored).restrictions if stored else ()
    return sorted(
        (restriction.reference, restriction.flags, restriction.asset, restriction.amount_minor)
        for restriction in entries
    )


@pytest.mark.parametrize("shard", [(), (ALDER,)], ids=["full", "shard"])
async def test_restrictions_match_ledger_across_upgrade(database, shard):
    bank, rng = new_bank(), Random(7)
    scenario, ledger, holders = bank.scenario, bank.fake_ledger, []
    for level in (6, 7):
        if level == 7:
            ledger.upgrade_to(7)
        holders += [open_customer(bank) for _ in range(3)]
        decline_with_hit(bank, holders[-1], {"USD": 7_00, "EUR": 9_00})
        changes = []
        for _ in range(40):
            add = rng.choice((0, 1, 4, 16, 16, 16, 17))
            fields = {
                "reference": rng.choice((ZERO, b"r" * 32)),
                "lift": 0 if add else rng.choice((1, 4, 16)),
            }
            if add & BLOCK:
                fields |= {"asset": rng.choice(("USD", "EUR")), "amount_minor": rng.randint(1, 99)}
            changes.append(
                scenario.make_restriction(
                    bank.root, rng.choice(holders[:2] + holders[3:4]), add, **fields
                )
            )
        ledger.seal(*changes)
    books = await load_books(database, ledger, banks=shard)
    for holder in holders:
        page = await books.run_query(
            list_active_restrictions, ALDER_STAFF, ControlQuery(account=holder.account)
        )
        listed = [
            (
                restriction.reference,
                restriction.flags,
                restriction.asset.code if restriction.asset else "",
                restriction.amount_minor,
            )
            for restriction in page.lines
        ]
        assert sorted(listed) == ledger_restrictions(ledger, holder)
    blocked = [
        [entry[2] for entry in ledger_restrictions(ledger, holders[index])] for index in (2, 5)
    ]
    assert blocked == [["", "EUR"], ["EUR", "USD"]]


async def test_clean_screening_result_from_bank_is_ignored_after_upgrade(database):
    bank = new_bank()
    scenario, ledger = bank.scenario, bank.fake_ledger
    payer = open_customer(bank)
    scenario.seal(
        "role",
        scenario.make_policy_change(
            CENTRAL, roles=(NewRole("screening", scenario.shop.account, 0, ZERO),)
        ),
    )
    for name in ("before", "after"):
        raw = ledger.make_transfer(payer, scenario.carol, 1)
        scenario.seal(f"assessed {name}", assess(bank, raw, is_hit=False), raw)
        if name == "before":
            ledger.upgrade_to(7)

    def read_screening_results(snapshot):
        payments, blocks = snapshot.tables.payments, snapshot.tables.blocks
        rows = [
            snapshot.connection.execute(
                payments.select()
                .add_columns(blocks.c.time_ms)
                .where(payments.c.position == position.position, blocks.c.height == position.height)
                .join(blocks, blocks.c.height == position.height)
            ).one()
            for position in (scenario.places["before"], scenario.places["after"])
        ]
        past = PastAssessments(snapshot, rows)
        return [
            [result.screening_hit for result in past.get_assessment(row, ALDER)] for row in rows
        ]

    books = await load_books(database, ledger)
    assert await books.run_query(read_screening_results) == [[False, False], [False, None]]


async def test_recalled_hold_leaves_held_payments_list(database):
    bank = new_bank()
    scenario, ledger = bank.scenario, bank.fake_ledger
    payer = open_customer(bank)
    raw = ledger.make_holdable_payment(payer, scenario.shop, 5_00)
    scenario.seal(
        "review hold", scenario.make_restriction(bank.root, payer, RestrictionFlag.REVIEW), raw
    )
    ledger.upgrade_to(7)
    reference_fields = {
        "payer": payer.account,
        "payment_id": decode_canonical(raw).id,
        "payment": scenario.digest(raw),
    }
    scenario.seal(
        "order recall !denied",
        scenario.make_restriction(
            scenario.authority,
            payer,
            RestrictionFlag.NO_DEBITS,
            by_authority=True,
            reference=b"o" * 32,
        ),
        scenario.make_transaction(
            Resolve,
            scenario.authority,
            **reference_fields,
            action=int(ResolveAction.DENY),
            asset="USD",
            amount_minor=5_00,
        ),
    )
    books = await load_books(database, ledger, banks=(ALDER,))
    cases = (await books.run_query(query_held_payments, ALDER_STAFF)).cases
    assert payer.account not in [case.payment.payer.account for case in cases]
    denied = await books.run_query(get_payment, ALDER_STAFF, scenario.places["denied"])
    balances = await books.run_query(read_balances, ALDER_STAFF, payer.account)
    assert (denied.reason.code, [line.balance_minor for line in balances]) == (
        "DENIED",
        [500_00] * 2,
    )


@pytest.fixture(scope="module")
def bank(tmp_path_factory):
    bank = new_bank()
    bank.fake_ledger.upgrade_to()
    bank.harness = PagesHarness(tmp_path_factory.mktemp("assets"), bank.fake_ledger, submitter=bank)
    bank.harness.app[USAGE] = bank.usage
    with bank.harness:
        bank.harness.run(bank.harness.database.write(start_log, bank.harness.vault, ALDER))
        yield bank


def open_case(bank, payer, name):
    """Record a hit on a payment in two assets. Return its case's path, its alert and its digest."""
    harness, now_ms = bank.harness, bank.fake_ledger.now_ms
    digest = decline_with_hit(bank, payer, {"USD": 7_00, "EUR": 9_00})
    harness.index_new_blocks()
    match, blocked = (
        ListMatch("eu", "NK-1", b"1", name, 100, (), ()),
        BlockedPayment(digest, payer.account, ZERO, "USD", 7_00, now_ms),
    )
    finding = Finding(ALDER, ScreenedParty(name, "payee"), (match,), payer.account, blocked)
    harness.run(harness.database.write_durably(record_findings, harness.vault, [finding], now_ms))
    harness.run(file_alerts(harness.books, now_ms))
    token = harness.token("read:own compliance", ALDER)
    (case,) = json.decode(harness.get(f"/v1/cases?account={payer.account.hex()}", token).body)[
        "cases"
    ]
    path = f"/cases/{case['number']}"
    return path, json.decode(harness.get(f"/v1{path}", token).body)["alerts"][0]["id"], digest


def test_confirmed_sanctions_hit_has_one_seizure_per_asset(bank):
    officer, payer, blocked = bank.officer(), open_customer(bank), bank.scenario.blocked
    case, alert, digest = open_case(bank, payer, "Oskel Varnik")
    officer.send(case, action="confirm_hit", alert=alert, text="Same birth date.")
    path, accounts = (
        f"{case}/blocked",
        {"signer": bank.root.account.hex(), "cosigner": bank.reviewer.account.hex()},
    )
    plan = {"reference": digest.hex(), "action": "plan", "text": "Order 7.", **accounts}
    bank.scenario.seal(
        "stopped",
        bank.scenario.make_restriction(bank.root, bank.scenario.second, RestrictionFlag.NO_DEBITS),
    )
    bank.harness.index_new_blocks()
    response = officer.send(path, **plan, asset="USD", creditor=bank.scenario.second.account.hex())
    assert (response.status, "linked to a customer" in response.text) == (400, True)
    for asset in ("USD", "EUR"):
        assert officer.send(path, **plan, asset=asset, creditor=blocked.account.hex()).status == 303
    for asset, amount_minor in (("USD", 7_00), ("EUR", 9_00)):
        balance_before = bank.fake_ledger.balance(blocked, asset)
        for signer in (bank.reviewer, bank.root):
            page = officer.send(path, reference=digest.hex(), action="sign", asset=asset)
            assert bank.sign(officer, page, signer).status == 303
        assert bank.fake_ledger.balance(blocked, asset) == balance_before + amount_minor
    assert "Nothing is left to release or seize" in officer.open(path).text


def test_funds_stay_blocked_while_later_hit_on_same_asset_is_open(bank):
    officer, payer = bank.officer(), open_customer(bank)
    case, first_alert, digest = open_case(bank, payer, "Ilvane Korrusk")
    _, second_alert, _ = bank.hit(payer, "Dorian Velkasz", 8_00)
    release = {
        "action": "release",
        "reference": digest.hex(),
        "asset": "EUR",
        "signer": bank.root.account.hex(),
    }
    submit_with_both_signatures(
        officer, case, action="clear_hit", alert=first_alert, text="A namesake."
    )
    assert officer.send(f"{case}/blocked", **release).status == 400
    submit_with_both_signatures(
        officer, case, action="clear_hit", alert=second_alert, text="A namesake."
    )
    page = officer.send(f"{case}/blocked", **release)
    assert "Release 8.00 USD and 9.00 EUR" in page.text
    assert bank.sign(officer, page, bank.root).status == 303
    assert not ledger_restrictions(bank.fake_ledger, payer)


def test_lift_button_lists_and_unblocks_every_asset(bank):
    officer, holder = bank.officer(), open_customer(bank)
    bank.fake_ledger.seal(
        *(
            bank.scenario.make_restriction(bank.root, holder, BLOCK, asset=asset, amount_minor=3_00)
            for asset in ("USD", "EUR")
        )
    )
    bank.harness.index_new_blocks()
    lift = re.search(r'name="lift" value="([^"]+)"', officer.open(controls_path(holder)).html)[1]
    page = officer.send(controls_path(holder), lift=lift, signer=bank.root.account.hex())
    assert "Frees 3.00 EUR and 3.00 USD" in page.text
    assert bank.sign(officer, page, bank.root).status == 303
    assert "This account is not restricted" in officer.open(controls_path(holder)).text
