"""Monitoring rules, limits, cases and erasure apply to each customer of a bank's payment hub."""

import asyncio
import json

import pytest
from sqlalchemy import select

from tallystick.common.errors import OperationalError
from tallystick.common.time_units import DAY_MS
from tallystick.deploy.bank.record_kinds import KINDS
from tallystick.network.proofs.receipts import Status
from tallystick.services.books.compliance.cases import sheets
from tallystick.services.books.compliance.cases.export import export_case
from tallystick.services.books.compliance.cases.export_verification import verify_export
from tallystick.services.books.people.erasure import erase_subject, load_subject_data
from tallystick.services.compliance.alerts import AlertSource, NewAlert, raise_alerts
from tallystick.services.compliance.cases.actions import CaseAction, CaseChange, change_case
from tallystick.services.compliance.cases.customer_queries import load_customer_file
from tallystick.services.compliance.cases.queries import load_case_file
from tallystick.services.compliance.cases.views import CaseOutcome
from tallystick.services.database.queries.payee_names import with_payee_names
from tallystick.services.fraud import score_requests
from tallystick.services.fraud.feature_settings import FeatureSettings
from tallystick.services.fraud.monitoring.backtest import Backtest, replay_ledger
from tallystick.services.iso.messages.customer_limits import CustomerLimit, LimitTable
from tallystick.services.iso.payment.customer_check import OVER_LIMIT
from tallystick.services.iso.status.markers import Refusal
from tallystick.services.iso.store.limit_usage import store_limits
from tallystick.services.personal_data.holdings import END_MS
from tallystick.services.personal_data.tables import ERASED, STORE
from tests.books.customer_day import run_customer_day
from tests.books.hub_customers import BAKER, ERIKA, MAX, make_order, open_hub_bank
from tests.books.ledgers import ALDER
from tests.unit.network.iso20022.samples import agent_xml
from tests.unit.services.database.queries.query_plans import find_full_scans
from tests.unit.services.fraud.bank import outcome_position

STRUCTURING = "amount >= 800", "amount < 1000", "in_band_7d >= 3"
SETTLED, HELD = Status.SETTLED, Status.HELD


@pytest.fixture
async def bank(database, tmp_path):
    async with open_hub_bank(database, tmp_path) as bank:
        yield bank


async def test_structuring_counts_each_customer_across_restarts_and_in_backtests(bank):
    bank.set_rules(*STRUCTURING)
    transfers = [make_order(MAX, 900, name="pacs.009.001.08") for _ in range(3)]
    await bank.pay(make_order(ERIKA, 900), make_order(MAX, 900), make_order(MAX, 910), *transfers)
    await bank.restart_service()
    await bank.pay(make_order(("E. Mustermann", "de02 1203 0000 0000 2020 51"), 950))
    assert await bank.read_alerts() == []
    await bank.pay(make_order(ERIKA, 990))
    await bank.restart_service(with_state=False)
    await bank.pay(make_order(ERIKA, 980), make_order(MAX, 100))
    assert await bank.read_alerts() == [(ERIKA[0], 1)] * 2

    findings = []
    backtest = Backtest(bank.monitor.active[ALDER], on_finding=findings.append)
    await replay_ledger(backtest, bank.books, FeatureSettings())
    positions = [row.position for row, _ in await bank.screening.read_alerts()]
    assert [finding.payment.payment.position for finding in findings] == positions

    export = await bank.books.run_query(export_case, bank.officer, 1, bank.ledger.now_ms)
    case, summary = json.loads(export.files["case.json"]), export.files["summary.txt"].decode()
    assert (case["customer_name"], case["account"]) == (ERIKA[0], None)
    assert [flow["total_minor"] for flow in case["flow"]["assets"][0]["sent"]] == ["382000"]
    assert [text in summary for text in (ERIKA[1], "990.00 USD", MAX[0])] == [True, True, False]
    assert verify_export(export.files, bank.ledger.genesis).ok


async def test_customer_is_counted_with_linked_ledger_accounts(bank):
    bank.set_rules(*STRUCTURING, fields='action = "hold"')
    await bank.pay(make_order(ERIKA, 900), bank.make_payment(bank.savings, 100_00))
    await bank.screening.name(bank.checking, *ERIKA)
    bank.link_accounts()
    await bank.catch_up()
    at_once = bank.make_payment(bank.savings, 900_00), make_order(MAX, 900), make_order(ERIKA, 900)
    assert await bank.pay(*at_once) == [SETTLED, SETTLED, HELD]
    assert await bank.pay(bank.make_payment(bank.savings, 900_00)) == [HELD]
    assert await bank.read_alerts() == [(ERIKA[0], 1), (bank.savings.account, 1)]


@pytest.mark.parametrize("is_listed", [False, True])
async def test_iban_and_its_national_number_are_one_customer(bank, is_listed):
    bank.set_rules(*STRUCTURING, fields='action = "hold"')
    national = ERIKA[0], ERIKA[1][4:]
    if is_listed:
        await bank.screening.name(bank.checking, *ERIKA)
    assert await bank.pay(make_order(ERIKA, 900), make_order(MAX, 900)) == [SETTLED] * 2
    assert await bank.pay(make_order(national, 900), make_order(ERIKA, 900)) == [SETTLED, HELD]
    await bank.restart_service(with_state=False)
    await bank.pay(make_order(BAKER, 1))  # the service reads the history again
    assert await bank.pay(make_order(national, 900), make_order(MAX, 900)) == [HELD, SETTLED]


async def test_credits_to_an_iban_and_its_national_number_are_counted_together(bank):
    bank.set_rules("new_payers_24h >= 2", fields='direction = "incoming"')
    await bank.receive(BAKER, (ERIKA[0], ERIKA[1][4:]), 10)
    await bank.receive(("Ann", "7"), ERIKA, 10)
    assert await bank.read_alerts() == [(ERIKA[0], 1)]


async def test_incoming_rule_counts_the_debtors_of_each_creditor(bank):
    bank.set_rules("new_payers_24h >= 2", fields='direction = "incoming"')
    for debtor, creditor in ((BAKER, ERIKA), (BAKER, ERIKA), (("Ann", "7"), MAX)):
        await bank.receive(debtor, creditor, 10)
    assert await bank.read_alerts() == []
    await bank.receive(("Ann", "7"), ERIKA, 10)
    assert await bank.read_alerts() == [(ERIKA[0], 1)]


async def test_new_customer_is_not_dormant_and_bank_transfer_is_held_by_amount(bank):
    await bank.pay(make_order(MAX, 10))
    bank.ledger.now_ms += 50 * DAY_MS
    bank.set_rules("dormancy >= 45 days")
    await bank.pay(make_order(ERIKA, 10), make_order(MAX, 10))
    assert await bank.read_alerts() == [(MAX[0], 1)]
    bank.set_rules("amount > 500", fields='action = "hold"')
    assert await bank.pay(make_order(MAX, 501, name="pacs.009.001.08")) == [HELD]


async def test_limits_count_open_and_settled_payments_of_one_customer(bank):
    bank.set_limits(CustomerLimit("usd", "600", "1,000.00"), CustomerLimit("USD", customer=MAX[1]))
    orders = [make_order(ERIKA, amount) for amount in (601, 600, 401, 400, 1)]
    for _ in range(2):
        assert await bank.check(*orders) == ["AM14", None, "AM14", None, "AM14"]
    assert await bank.check(make_order(MAX, 5_000), make_order(BAKER, 600)) == [None, None]
    await bank.answer(orders[1], "ACSC")
    await bank.answer(orders[3], "RJCT")
    results = await asyncio.gather(*(bank.check(make_order(ERIKA, 100)) for _ in range(6)))
    assert results.count([None]) == 4
    bank.ledger.now_ms += DAY_MS - 1
    assert await bank.check(make_order(ERIKA, 1)) == ["AM14"]
    bank.ledger.now_ms += 1
    assert await bank.check(make_order(ERIKA, 600)) == [None]


async def test_limit_applies_however_the_account_number_is_written(bank):
    bank.set_limits(CustomerLimit("USD", per_day="30", customer="ab-12 34"))
    member = "<ClrSysMmbId><ClrSysId><Cd>DEBLZ</Cd></ClrSysId><MmbId>37040044</MmbId></ClrSysMmbId>"
    spellings = (
        ("AB-1234", agent_xml("DbtrAgt", "BANKDEFFXXX")),
        ("ab 12 34", agent_xml("DbtrAgt", "BANKDEFF500")),
        ("Ab1234", f"<DbtrAgt><FinInstnId>{member}</FinInstnId></DbtrAgt>"),
        ("ab1234", agent_xml("DbtrAgt", "OTHRDEFF")),
        ("ab1234", ""),
    )
    orders = [make_order(("Ann", number), 10, agent=agent) for number, agent in spellings]
    assert await bank.check(*orders) == [None, None, None, None, "AM14"]


async def test_account_that_the_directory_lists_at_a_branch_has_one_total(bank):
    await bank.screening.name(bank.checking, "Ann", bic="BANKDEFF500", number="1234")
    bank.set_limits(CustomerLimit("USD", per_day="30"))
    for branch, amount, reason in (
        ("", 20, None),
        ("500", 11, "AM14"),
        ("500", 10, None),
        ("", 1, "AM14"),
    ):
        agent = agent_xml("DbtrAgt", f"BANKDEFF{branch}")
        assert await bank.check(make_order(("Ann", "1234"), amount, agent=agent)) == [reason]


async def test_iban_and_bban_share_their_limit_and_total(bank):
    pairs = (ERIKA[1], ERIKA[1][4:]), (MAX[1][4:], MAX[1])
    bank.set_limits(*(CustomerLimit("USD", per_day="30", customer=text) for text, _ in pairs))
    await bank.database.write(store_limits, bank.vault, bank.limits)
    for listed, other in pairs:
        steps = (other, 31), (listed, 20), (other, 11), (other, 10), (listed, 1), (other[5:], 99)
        orders = [make_order(("Ann", account), amount) for account, amount in steps]
        assert await bank.check(*orders[:4]) == ["AM14", None, "AM14", None]
        assert await bank.check(*orders[4:]) == ["AM14", None]
        customer = ALDER, bank.vault.search_persons(other), (), bank.ledger.now_ms
        (usage,) = await bank.books.run_query(bank.books.messages.read_limits, *customer)
        assert usage[0] == usage.per_day == 30_00


async def test_ledger_accounts_limit_applies_to_the_spelling_that_the_directory_lacks(bank):
    await bank.screening.name(bank.checking, *ERIKA)
    await bank.screening.name(bank.savings, MAX[0], bic="BANKDEFF500", number=MAX[1][4:])
    for holder, debtor in ((bank.checking, (ERIKA[0], ERIKA[1][4:])), (bank.savings, MAX)):
        bank.set_limits(CustomerLimit("USD", per_day="100", customer=holder.account.hex()))
        await bank.pay(bank.make_payment(holder, 60_00))
        assert await bank.check(make_order(debtor, 41), make_order(debtor, 40)) == ["AM14", None]


async def test_erasing_a_creditor_leaves_the_debtors_total_unchanged(bank):
    bank.set_limits(CustomerLimit("USD", per_day="100"))
    await bank.check(make_order(MAX, 60, ERIKA), rejected := make_order(MAX, 30, ERIKA))
    await bank.answer(rejected, "RJCT")
    data = await load_subject_data(bank.books, KINDS, *bank.vault.search_persons(ERIKA[1]))
    await erase_subject(bank.books, KINDS, data.subject)
    assert await bank.check(make_order(MAX, 41), make_order(MAX, 40)) == ["AM14", None]


async def test_daily_limit_includes_payments_of_the_ledger_accounts(bank):
    await bank.screening.name(bank.checking, *ERIKA)
    bank.link_accounts()
    bank.set_limits(CustomerLimit("USD", per_day="100", customer=bank.savings.account.hex()))
    to_own_account = bank.make_payment(bank.savings, 500_00, payee=bank.checking)
    await bank.pay(bank.make_payment(bank.savings, 60_00), to_own_account)
    assert await bank.check(make_order(ERIKA, 41), make_order(ERIKA, 40)) == ["AM14", None]


async def test_limit_holds_payment_on_the_ledger_and_tells_officers_why(bank):
    bank.set_limits(CustomerLimit("USD", per_day="100", action="hold"))
    orders = make_order(ERIKA, 70), make_order(MAX, 70), make_order(ERIKA, 31)
    assert await bank.pay(*orders) == [SETTLED, SETTLED, HELD]
    ((_, details),) = await bank.screening.read_alerts()
    assert details.customer_name == ERIKA[0]
    assert details.reasons == ("Sent in 24 hours: 101.00 USD (limit: 100.00 USD)",)
    assert await bank.check(make_order(MAX, 31)._replace(may_hold=False)) == ["AM14"]


async def test_limit_holds_payment_if_its_customer_cannot_be_read(bank, monkeypatch):
    def fail(*_):
        raise OperationalError("the database is unavailable")

    bank.set_limits(CustomerLimit("USD", "100", action="hold"))
    monkeypatch.setattr(score_requests, "CustomerLookup", fail)
    assert await bank.pay(make_order(ERIKA, 101)) == [HELD]


async def test_limit_rejects_if_payment_could_settle_without_the_fraud_service(database, tmp_path):
    async with open_hub_bank(database, tmp_path, if_missing=0) as bank:
        bank.set_limits(CustomerLimit("USD", "100", action="hold"))
        assert await bank.check(make_order(ERIKA, 101), make_order(ERIKA, 100)) == ["AM14", None]


def test_invalid_limits_are_reported_by_setting():
    tables = (
        CustomerLimit("EUR", "1.2.3"),
        CustomerLimit("eur"),
        CustomerLimit("EUR", customer="DE03 1203 0000 0000 2020 51"),
        CustomerLimit("EUR", customer=ERIKA[0]),
    )
    settings = [setting.removeprefix("customer_limit") for setting, _ in LimitTable(tables).errors]
    assert settings == ["[0].per_payment", "[1].asset", "[2].customer", "[3].customer"]


async def test_case_and_exports_show_the_amount_of_a_marker_s_message(bank):
    order, account = make_order(ERIKA, 700), bank.settlement
    await bank.check(order)
    note = Refusal(order.id, OVER_LIMIT.reason).note
    marker = bank.ledger.make_transfer(account, account, 1, "USD", order.id, payload_root=note)
    (outcome,) = bank.ledger.seal(marker)
    about = {"position": outcome_position(outcome), "gateway_payment": (order.id, account.account)}
    alert = NewAlert(AlertSource.RULE, ALDER, "key", "test", bank.ledger.now_ms, **about)
    await bank.database.write(raise_alerts, [alert], bank.vault)
    await bank.catch_up()

    case = await bank.books.run_query(load_case_file, bank.officer, 1)
    assert case.alerts[0].payment.asked_minor == 700_00
    export = await bank.books.run_query(export_case, bank.officer, 1, bank.ledger.now_ms)
    assert json.loads(export.files["case.json"])["payments"][0]["amount_minor"] == "70000"
    assert b"Payment of 700.00 USD" in export.files["summary.txt"]
    assert verify_export(export.files, bank.ledger.genesis).ok
    page = sheets._PageRequest(0, 2**62, None)
    (row,), _ = await bank.books.run_query(sheets._read_alert_page, bank.officer, page)
    cells = dict(zip((column.name for column in sheets.ALERT_COLUMNS), row, strict=True))
    assert (cells["customer"], cells["amount"].minor) == (ERIKA[0], 700_00)


async def test_erasure_leaves_no_name_account_or_id_of_a_customer(bank, tmp_path):
    bank.set_rules(*STRUCTURING)
    await bank.pay(*(make_order(ERIKA, 900) for _ in range(3)), make_order(MAX, 5, ERIKA))
    await bank.receive(BAKER, ERIKA, 10)
    await bank.restart_service()
    closing = CaseChange(CaseAction.DECIDE, text="Checked.", outcome=CaseOutcome.NOT_SUSPICIOUS)
    await change_case(bank.books, bank.officer, 1, closing, bank.ledger.now_ms)
    (person,) = bank.vault.search_persons(ERIKA[1])
    data = await load_subject_data(bank.books, KINDS, person)
    assert [record.fields["name"] for record in data.records["customer payments"]] == [ERIKA[0]] * 4

    await erase_subject(bank.books, KINDS, data.subject)
    tables = [table for table in STORE.sorted_tables if table is not ERASED]
    rows = await bank.database.read(
        lambda connection: [row for table in tables for row in connection.execute(select(table))]
    )
    cells = [
        cell if isinstance(cell, bytes) else str(cell).encode() for row in rows for cell in row
    ]
    assert not any(id_ in cell for id_ in data.subject.ids for cell in cells)
    files = [path.read_bytes() for path in tmp_path.rglob("*") if path.is_file()]
    stored = b"".join(cells + files).lower()
    assert not [text for text in ERIKA if text.lower().encode() in stored]
    (other,) = bank.vault.search_persons(MAX[1])
    assert (await load_subject_data(bank.books, KINDS, other)).records["customer payments"]
    backtest = Backtest(bank.monitor.active[ALDER])
    await replay_ledger(backtest, bank.books, FeatureSettings())
    assert backtest.flagged.payments == 0


async def test_customer_page_scans_no_large_table(bank):
    await run_customer_day(bank)

    def load_page(snapshot, key):
        arguments = bank.officer, key, (END_MS, 0), bank.ledger.now_ms
        assert load_customer_file(with_payee_names(snapshot), *arguments).payments

    for key in (*bank.vault.search_persons(ERIKA[1]), bank.checking.account):
        assert await bank.books.run_query(find_full_scans, load_page, (key,)) == []
